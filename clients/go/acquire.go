package redlock

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

const (
	longestWait       = 10 * time.Second
	longestSharedWait = time.Second
	// A proxy may need this long to settle a race, or to count late votes.
	longestDecision = 5 * time.Second
	// The last replies may take this long after the end of a wait.
	overtime = 1800 * time.Millisecond
	// A balancer may go on sending new connections to a proxy for this long after that has failed.
	balancerDelay = 5 * time.Second
)

// errSilent has the type of go-redis's own timeouts, which callers may assert.
var errSilent error = &net.OpError{Op: "read", Net: "tcp", Err: os.ErrDeadlineExceeded}

type grant struct {
	owner string
	token any
	// The validity counts from sent, and ends at until.
	sent, until time.Time
	fence       int64
}

type outcome struct {
	grant *grant
	err   error
}

// An acquisition makes the attempts for one request.
//
// A request without a reply may have been granted, or may still arrive, and would then take the lock over from a retry
// with the same owner. So its owner becomes an orphan: it is used only to take that lock back, and release it.
type acquisition struct {
	client          *Client
	lock            Lock
	label           string
	owner, orphan   string
	first, failures int
	giveUp          time.Time
	lastError       atomic.Pointer[error]
	// The index of the proxy that has got the latest attempt.
	asked atomic.Int64
}

// acquire returns as soon as ctx or the overtime ends. It leaves nothing behind if it fails.
func (c *Client) acquire(ctx context.Context, lock Lock, label string) (*grant, error) {
	a := &acquisition{client: c, lock: lock, label: label, owner: newOwner(label), first: int(c.current.Load())}
	a.giveUp = time.Now().Add(max(cmp.Or(lock.Wait, math.MaxInt64), 0))
	waiting, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.closing, func() { cancel(context.Cause(c.closing)) })()
	if c.closing.Err() != nil {
		return nil, context.Cause(c.closing)
	}
	outcomes := make(chan outcome)
	c.background(func() {
		granted, err := a.attempts(waiting)
		if granted == nil && err == nil {
			a.freeOrphanLater()
			return
		}
		select {
		case outcomes <- outcome{granted, err}:
		case <-waiting.Done():
			if granted != nil {
				c.release(lock, granted.token)
			}
		}
		a.freeOrphanLater()
	})
	var deadline <-chan time.Time
	if a.hasDeadline() {
		timer := time.NewTimer(time.Until(a.giveUp.Add(overtime)))
		defer timer.Stop()
		deadline = timer.C
	}
	select {
	case it := <-outcomes:
		return it.grant, it.err
	case <-deadline:
		c.passOver(a.first)
		if last := a.lastError.Load(); last != nil {
			return nil, *last
		}
		c.note(int(a.asked.Load()), errSilent)
		return nil, c.explain(errSilent)
	case <-waiting.Done():
		return nil, withCause(cmp.Or(ctx.Err(), context.Cause(waiting)), a.lastError.Load())
	}
}

// hasDeadline is false for NoWait too: that is one try, which takes as long as its attempts do.
func (a *acquisition) hasDeadline() bool { return a.lock.Wait > 0 }

// attempts returns neither a grant nor an error if ctx has ended.
func (a *acquisition) attempts(ctx context.Context) (*grant, error) {
	// Short waits keep the place in the queue, reveal a silent proxy, and leave most of the validity.
	longest := min(a.lock.TTL/4, longestWait)
	if a.lock.Shared {
		longest = min(longest, longestSharedWait)
	}
	for slice := time.Duration(0); ctx.Err() == nil; {
		began := time.Now()
		a.asked.Store(int64(a.first + a.failures))
		var granted *grant
		err := a.freeOrphan()
		if err == nil && ctx.Err() == nil {
			granted, err = a.attempt(ctx, slice)
		}
		left := time.Until(a.giveUp)
		switch {
		case granted != nil && time.Until(granted.until) > 0:
			return granted, nil
		case granted != nil:
			a.client.release(a.lock, granted.token)
		}
		switch {
		case ctx.Err() != nil:
		case err == nil && left <= 0:
			return nil, ErrNotAcquired
		case err == nil:
			slice = min(left, longest)
			a.lastError.Store(nil)
		default:
			explained := a.client.explain(err)
			a.lastError.Store(&explained)
			a.failures++
			if !a.mayRetry(err, began) {
				return nil, explained
			}
			// A waiter can be overtaken while it moves to another proxy. Only WAIT counts late votes.
			moves := slice > 0 && isDraining(err)
			if moves {
				// The next reply may take a whole wait, and the lock's holder is the reason for that.
				a.lastError.Store(nil)
			}
			isUrgent := moves || a.hasDeadline() && left <= -overtime/2
			if !isUrgent || len(a.client.proxies) == 1 {
				a.pauseAfter(ctx, err)
			}
			slice = 0
			if left > 0 && (moves || strings.Contains(err.Error(), "NOQUORUM") && a.hasTriedAll(a.failures)) {
				slice = max(0, min(time.Until(a.giveUp), longest))
			}
		}
	}
	return nil, nil
}

// mayRetry reports whether another attempt follows the failed one that began at this time.
func (a *acquisition) mayRetry(err error, began time.Time) bool {
	if !isTransient(err) {
		return false
	}

	// Each proxy gets an attempt, and the first one more, in case its connection was stale.
	isAttemptOwed := a.failures <= len(a.client.proxies)
	mayReachAnother := isProxyFailure(err) && began.Sub(a.giveUp) < balancerDelay
	return time.Until(a.giveUp) > 0 || isAttemptOwed || mayReachAnother
}

// pauseAfter does not back off after a refusal by a proxy that is shutting down, which is routine.
func (a *acquisition) pauseAfter(ctx context.Context, err error) {
	if isDraining(err) {
		a.client.pause(ctx, 0)
	} else {
		a.client.pause(ctx, a.failures-1)
	}
}

// attempt requests the lock, and orphans the owner if the request gets no reply.
func (a *acquisition) attempt(ctx context.Context, wait time.Duration) (*grant, error) {
	send := a.send
	isLastAttempt := a.failures > 0 && time.Until(a.giveUp) <= 0
	if len(a.client.proxies) > 1 && a.hasDeadline() && !isLastAttempt {
		send = a.sendUntilFailover
	}

	granted, err := send(ctx, a.owner, a.failures, wait)
	if err != nil && !isReply(err) && !errors.As(err, &unsentError{}) && !a.lock.Shared {
		a.orphan, a.owner = a.owner, newOwner(a.label)
	}
	return granted, err
}

// sendUntilFailover leaves a silent proxy in time for another to have the second half of the overtime.
func (a *acquisition) sendUntilFailover(ctx context.Context, owner string, failures int, wait time.Duration) (*grant, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes := make(chan outcome, 1)
	go func() {
		granted, err := a.send(ctx, owner, failures, wait)
		outcomes <- outcome{granted, err}
	}()

	failover := time.NewTimer(time.Until(a.giveUp.Add(overtime / 2)))
	defer failover.Stop()
	select {
	case it := <-outcomes:
		return it.grant, it.err
	case <-failover.C:
	}

	a.client.note(a.first+failures, errSilent)
	a.client.background(func() {
		if late := <-outcomes; late.grant != nil {
			a.client.release(a.lock, late.grant.token)
		}
	})
	return nil, errSilent
}

// send sends one request for an owner that holds nothing.
func (a *acquisition) send(ctx context.Context, owner string, failures int, wait time.Duration) (*grant, error) {
	return a.request(ctx, owner, false, failures, wait)
}

// request may outlast its attempt. The end of ctx cancels only a wait.
// Only an orphan may hold a permit already, so other requests spare the proxy the search.
func (a *acquisition) request(ctx context.Context, owner string, isOrphan bool, failures int, wait time.Duration) (*grant, error) {
	c, index, sent := a.client, a.first+failures, time.Now()
	words := append(a.lock.command("LOCK", a.lock.TTL.Milliseconds(), "OWNER", owner), a.lock.mode()...)
	if !a.lock.Shared && (a.lock.Permits == 0 || isOrphan) {
		words = append(words, "TAKEOVER")
	}
	limit := wait + timeout*c.backoff(failures)
	if a.lock.Wait < 0 {
		limit = timeout
	}
	// Giving up on a slow proxy costs a waiter its place, and otherwise helps only if another proxy is faster.
	if wait > 0 || a.hasTriedAll(failures) {
		limit += longestDecision
	}
	// A read lock cannot be taken back, so its short wait runs out.
	if a.lock.Shared || wait == 0 {
		ctx = c.closed
	}
	var reply any
	var err error
	if wait == 0 {
		reply, err = c.at(index).taking.send(ctx, claim{a.lock.Keys, owner}, limit, func() []any { return words })
	} else {
		reply, err = c.at(index).spares.sendWait(ctx, limit, append(words, "WAIT", max(wait.Milliseconds(), 1)))
	}
	if ctx.Err() == nil {
		c.note(index, err)
	}
	fields, _ := reply.([]any)
	if len(fields) < 2 {
		return nil, err
	}
	granted := &grant{owner: owner, token: fields[0], sent: sent, until: sent.Add(milliseconds(fields[1]))}
	if len(fields) > 2 {
		granted.fence, _ = fields[2].(int64)
	}
	return granted, nil
}

func (a *acquisition) hasTriedAll(failures int) bool { return failures >= len(a.client.proxies) }

func (a *acquisition) freeOrphan() error {
	for a.orphan != "" {
		granted, err := a.request(a.client.closed, a.orphan, true, a.failures, 0)
		if err != nil {
			return err
		}
		// The late request may take the lock over once more.
		if granted == nil || a.client.release(a.lock, granted.token).missing < len(a.lock.Keys) {
			a.orphan = ""
		}
	}
	return nil
}

func (a *acquisition) freeOrphanLater() {
	// The pause lets the proxy see the end of the orphan's connection.
	for began := time.Now(); a.orphan != "" && time.Since(began) < a.lock.TTL; a.failures++ {
		if !a.client.pause(a.client.closed, a.failures) {
			return
		}
		if err := a.freeOrphan(); err != nil && !isTransient(err) {
			return
		}
	}
}

type released struct {
	// The number of keys that the token no longer held. It is 0 if no proxy has answered.
	missing int
	// An earlier attempt may have released them.
	isRepeat bool
}

// release tries until the lock has expired.
func (c *Client) release(lock Lock, token any) (result released) {
	for began, failures := time.Now(), 0; time.Since(began) < lock.TTL; failures++ {
		reply, isInDoubt, err := c.ask(c.closed, claim{lock.Keys, token}, lock.command("UNLOCK", token)...)
		result.isRepeat = result.isRepeat || isInDoubt
		if count, ok := reply.(int64); ok {
			result.missing = len(lock.Keys) - int(count)
		}
		if err == nil || !isTransient(err) || !c.pause(c.closed, failures) {
			break
		}
	}
	return result
}

func newOwner(label string) string {
	var random [8]byte
	_, _ = rand.Read(random[:])
	return fmt.Sprintf("%s#%x", label, random)
}

// withCause adds the last error of the proxies, if there is one.
func withCause(err error, last *error) error {
	if last == nil {
		return err
	}
	return fmt.Errorf("%w; the last error was: %w", err, *last)
}
