package redlock

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	jitter "math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"
)

var (
	// ErrNotAcquired means that another client held the lock for the whole wait.
	ErrNotAcquired = errors.New("redlock: another client holds the lock")
	// ErrLost means that the lock has ended, and another client may hold it.
	ErrLost = errors.New("redlock: the lock has ended")
)

// NoWait, as [Lock.Wait], gives up if the lock is taken.
const NoWait time.Duration = -1

// A Lock describes what [Client.Hold] takes.
type Lock struct {
	// Keys are taken together.
	Keys []string
	// TTL is the time for which the lock outlives a crashed holder. The default is 30 s.
	TTL time.Duration
	// Wait limits the time to wait for the lock. By default only the context does.
	Wait          time.Duration
	Fence, Shared bool
	Permits       int
}

// A Term is the context of work under a lock. It ends with the lock, and its Done and Err read the clock.
type Term struct {
	context.Context
	// Fence is the fencing token, if one was requested.
	Fence int64
	// Owner is unique to the term.
	Owner string

	client *Client
	lock   Lock
	token  any
	cancel context.CancelCauseFunc
	mutex  sync.Mutex
	until  time.Time
}

// Hold runs work under the lock, which is renewed until work returns. The error includes [ErrLost] if the lock ends
// first. Like [sync.Mutex], it is not re-entrant: pass the Term on instead.
func (c *Client) Hold(ctx context.Context, lock Lock, work func(*Term) error) error {
	host, _ := os.Hostname()
	return c.hold(ctx, lock, fmt.Sprintf("%s:%d", host, os.Getpid()), work)
}

func (c *Client) hold(ctx context.Context, lock Lock, label string, work func(*Term) error) error {
	lock.TTL = cmp.Or(lock.TTL, 30*time.Second)
	// Being unique, the owner lets a retry take over a grant whose reply was lost.
	term := &Term{Owner: label + "#" + rand.Text()[:16], client: c, lock: lock}
	acquired := make(chan error, 1)
	go func() { acquired <- term.acquire(ctx) }()
	select {
	case <-ctx.Done():
		// go-redis cannot interrupt a read, and the lock may yet be granted.
		go func() { <-acquired; term.release() }()
		return ctx.Err()
	case err := <-acquired:
		defer term.release()
		if err != nil {
			return err
		}
	}
	term.Context, term.cancel = context.WithCancelCause(ctx)
	defer term.cancel(ErrLost)
	// Work that ctx has cancelled still needs its lock to finish.
	renewing, stop := context.WithCancel(context.Background())
	defer stop()
	go term.keep(renewing)
	err := work(term)
	if term.left() <= 0 {
		return errors.Join(ErrLost, err)
	}
	return err
}

// Done implements [context.Context].
func (t *Term) Done() <-chan struct{} { t.left(); return t.Context.Done() }

// Err implements [context.Context]. Call it before each step that must not run twice.
func (t *Term) Err() error { t.left(); return t.Context.Err() }

// left returns the remaining validity, and cancels the context if there is none. A timer could fire too late.
func (t *Term) left() time.Duration {
	t.mutex.Lock()
	left := time.Until(t.until)
	t.mutex.Unlock()
	if left <= 0 {
		t.cancel(ErrLost)
	}
	return max(left, 0)
}

func (t *Term) acquire(ctx context.Context) error {
	began := time.Now()
	wait := cmp.Or(t.lock.Wait, math.MaxInt64)
	first := int(t.client.current.Load())
	for failures := 0; ctx.Err() == nil; {
		sent := time.Now()
		// Short waits keep the place in the queue, reveal a silent proxy, and leave most of the validity.
		slice := max(0, min(wait-sent.Sub(began), t.lock.TTL/4, longestWait))
		words := t.command("LOCK", t.lock.TTL.Milliseconds(), "OWNER", t.Owner, "WAIT", slice.Milliseconds())
		// Waiters back off, or their reconnects would keep a slow proxy too busy for renewals.
		backoff := time.Duration(1) << min(failures/len(t.client.waiting), 3)
		reply, err := t.client.send(t.client.waiting, first+failures, slice+timeout*backoff, append(words, t.lock.mode()...)...)
		if grant, _ := reply.([]any); len(grant) >= 2 {
			t.token = grant[0]
			t.until = sent.Add(milliseconds(grant[1]))
			if t.lock.Fence {
				t.Fence, _ = grant[len(grant)-1].(int64)
			}
		}
		switch isOver := time.Since(began) >= wait; {
		case time.Until(t.until) > 0:
			return nil
		case err == nil && isOver:
			return ErrNotAcquired
		case err != nil:
			if failures++; !isTransient(err) || isOver && failures > len(t.client.waiting) {
				return err
			}
			sleep(ctx, (retryDelay+jitter.N(retryDelay))*backoff)
		}
	}
	return ctx.Err()
}

// keep asks one proxy after another, without giving up on a slow one, until the lock is renewed or lost.
func (t *Term) keep(ctx context.Context) {
	due := t.lock.TTL * 2 / 3
	for t.left() > 0 && sleep(ctx, t.left()-due) {
		for index := int(t.client.current.Load()); ctx.Err() == nil && t.left() > 0 && t.left() <= due; index++ {
			attempt, done := context.WithCancel(ctx)
			go func(index int) { t.extend(index); done() }(index)
			sleep(attempt, min(t.lock.TTL/10, t.left()))
		}
	}
}

func (t *Term) extend(index int) {
	sent := time.Now()
	left := t.left()
	words := t.command("EXTEND", t.token, t.lock.TTL.Milliseconds())
	reply, err := t.client.send(t.client.holding, index, left, slices.Concat(words, []any{"WITHIN", left.Milliseconds()})...)
	if err != nil && !isTransient(err) {
		// A proxy of version 0.4 lacks WITHIN.
		reply, err = t.client.send(t.client.holding, index, left, words...)
	}
	if err != nil {
		time.Sleep(retryDelay)
		return
	}
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if until := sent.Add(milliseconds(reply)); reply == nil || time.Until(t.until) > 0 && until.After(t.until) {
		t.until = until
	}
}

// release ignores errors, since a lock that cannot be released expires.
func (t *Term) release() {
	if t.token != nil {
		_, _ = t.client.ask(t.command("UNLOCK", t.token)...)
	}
}

func (t *Term) command(verb string, arguments ...any) []any {
	words := []any{"R" + verb}
	if len(t.lock.Keys) != 1 {
		words = []any{"RM" + verb, len(t.lock.Keys)}
	}
	for _, key := range t.lock.Keys {
		words = append(words, key)
	}
	return append(words, arguments...)
}

func (l Lock) mode() (words []any) {
	if l.Fence {
		words = append(words, "FENCE")
	}
	if l.Shared {
		words = append(words, "SHARED")
	}
	if l.Permits != 0 {
		words = append(words, "PERMITS", l.Permits)
	}
	return words
}

func milliseconds(reply any) time.Duration {
	count, _ := reply.(int64)
	return time.Duration(count) * time.Millisecond
}
