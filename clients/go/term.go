package redlock

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// For how long a renewal may delay the others.
	quickRenewal = 500 * time.Millisecond
	// How long one request for a renewal may take. With a longer ttl, retries keep the pace of this one.
	longestRenewal = time.Minute
)

// A Term is the context of work under a lock. It ends with the lock, and its Done and Err read the clock.
type Term struct {
	context.Context
	// Fence is the fencing token, if one was requested.
	Fence int64
	// Owner is unique to the term.
	Owner string

	client       *Client
	lock         Lock
	token        any
	cancel       context.CancelCauseFunc
	stopRenewing context.CancelFunc
	lastError    atomic.Pointer[error]
	isReleased   atomic.Bool
	isBroken     atomic.Bool
	limit        time.Time
	mutex        sync.Mutex
	until        time.Time
	renewAt      time.Time
}

func newTerm(ctx context.Context, client *Client, lock Lock, granted *grant) *Term {
	t := &Term{Fence: granted.fence, Owner: granted.owner, client: client, lock: lock, token: granted.token}
	t.limit = time.Now().Add(cmp.Or(lock.HoldAtMost, math.MaxInt64))
	t.until = t.capped(granted.until)
	t.renewAt = renewalTime(granted.sent, granted.until)
	t.Context, t.cancel = context.WithCancelCause(ctx)
	// Work that ctx has cancelled still needs its lock to finish.
	renewing, stop := context.WithCancel(context.Background())
	t.stopRenewing = stop
	go t.keep(renewing)
	return t
}

// Done implements [context.Context].
func (t *Term) Done() <-chan struct{} { t.left(); return t.Context.Done() }

// Err implements [context.Context]. Call it before each step that must not run twice.
func (t *Term) Err() error { t.left(); return t.Context.Err() }

// Held reports whether the lock is valid now. Unlike Err, it ignores the cancellation of the work, which may need the
// lock to clean up.
func (t *Term) Held() bool { return t.left() > 0 }

// Validity returns how long the lock is valid without a further renewal, or 0 if it has ended.
func (t *Term) Validity() time.Duration { return t.left() }

// Broken reports whether a renewal or the release has found the lock gone before the end of its validity.
func (t *Term) Broken() bool { return t.isBroken.Load() }

// Release releases the lock. Its error includes [ErrLost] if the lock had ended early. A second call does nothing.
func (t *Term) Release() (err error) {
	if t.isReleased.Swap(true) {
		return nil
	}
	if !t.Held() {
		err = t.loss()
	}
	until := time.Now().Add(t.left())
	t.end()

	// The release goes on in the background if the caller has a loss to learn of, or while no proxy answers.
	released := t.client.background(func() { t.giveBack(until) })
	if err != nil {
		return err
	}
	select {
	case <-released:
	case <-time.After(timeout):
	}
	return nil
}

func (t *Term) end() {
	t.stopRenewing()
	t.cancel(ErrLost)
	t.invalidate()
}

// giveBack releases a lock whose validity ends at until.
func (t *Term) giveBack(until time.Time) {
	result := t.client.release(t.lock, t.token)
	if result.missing > 0 && !result.isRepeat && time.Now().Before(until) {
		t.isBroken.Store(true)
		slog.Warn("redlock: the lock was broken before its release: others may have held it", "keys", t.lock.Keys)
	}
}

func (t *Term) loss() error {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.until.Equal(t.limit) {
		return errAtLimit
	}
	return withCause(ErrLost, t.lastError.Load())
}

func (t *Term) capped(until time.Time) time.Time {
	if until.After(t.limit) {
		return t.limit
	}
	return until
}

// left returns the remaining validity, and cancels the context if there is none. A timer could fire too late.
func (t *Term) left() time.Duration {
	t.mutex.Lock()
	left := time.Until(t.until)
	t.mutex.Unlock()
	if left <= 0 {
		t.cancel(t.loss())
	}
	return max(left, 0)
}

func (t *Term) invalidate() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.until = time.Time{}
}

// prolong records a renewal, unless the lock has ended.
func (t *Term) prolong(sent, until time.Time) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if time.Until(t.until) <= 0 {
		return
	}
	if until.After(t.until) {
		t.until = t.capped(until)
	}
	// A young set cuts a renewal, and may keep the lock for only that long, whatever an earlier reply has promised.
	t.renewAt = renewalTime(sent, until)
}

func renewalTime(sent, until time.Time) time.Time { return sent.Add(until.Sub(sent) / 3) }

func (t *Term) untilRenewal() time.Duration {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return time.Until(t.renewAt)
}

// keep asks one proxy after another, without giving up on a slow one, until the lock is renewed or lost.
func (t *Term) keep(ctx context.Context) {
	patience := min(t.lock.TTL, longestRenewal) / 10
	for t.left() > 0 && sleep(ctx, min(t.untilRenewal(), t.left())) {
		renewal, end := context.WithCancel(ctx)
		first, isRetried := int(t.client.current.Load()), make([]atomic.Bool, len(t.client.proxies))
		for index := first; ctx.Err() == nil && t.left() > 0 && t.untilRenewal() <= 0; index++ {
			retried := &isRetried[index%len(isRetried)]
			isQuick := index == first || retried.Swap(true)
			attempt, done := context.WithCancel(ctx)
			go func() {
				defer done()
				if t.extend(renewal, index, isQuick); !isQuick {
					retried.Store(false)
				}
			}()
			if sleep(attempt, min(patience, t.left())) && t.untilRenewal() <= 0 {
				silence := fmt.Errorf("no reply from the proxy at %s", t.client.at(index).options.Addr)
				t.lastError.CompareAndSwap(nil, &silence)
			}
		}
		end()
	}
}

func (t *Term) extend(ctx context.Context, index int, isQuick bool) {
	sent, line, limit, longest := time.Now(), t.client.at(index).keeping, timeout, quickRenewal
	if !isQuick {
		line, limit, longest = t.client.at(index).retrying, timeout+min(t.left(), longestRenewal), longestRenewal
	}
	words := t.lock.command("EXTEND", t.token, t.lock.TTL.Milliseconds())
	reply, err := line.send(ctx, claim{t.lock.Keys, t.token}, limit, func() []any {
		return slices.Concat(words, []any{"WITHIN", min(t.left(), longest).Milliseconds()})
	})
	if ctx.Err() != nil {
		return
	}
	t.client.note(index, err)
	switch {
	case err != nil:
		explained := t.client.explain(err)
		t.lastError.Store(&explained)
		sleep(ctx, retryDelay)
	case reply == nil:
		if t.Held() {
			t.isBroken.Store(true)
		}
		// The lock has expired or was broken, which ErrLost alone reports.
		t.lastError.Store(nil)
		t.invalidate()
		// keep may be waiting for the reply to a later attempt.
		t.cancel(ErrLost)
	default:
		if t.prolong(sent, sent.Add(milliseconds(reply))); t.Held() {
			t.lastError.Store(nil)
		}
	}
}
