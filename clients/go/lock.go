package redlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"
)

var (
	// ErrNotAcquired means that another client held the lock for the whole wait.
	ErrNotAcquired = errors.New("redlock: another client holds the lock")
	// ErrLost means that the lock has ended, and another client may hold it. If renewals have failed, it is
	// wrapped together with their last error, so compare with [errors.Is].
	ErrLost = errors.New("redlock: the lock has ended")

	errAtLimit       = fmt.Errorf("%w: it has reached the time for which it may be held", ErrLost)
	errNegativeLimit = errors.New("redlock: HoldAtMost must be above 0, or 0 for no limit")
)

const defaultTTL = 30 * time.Second

// NoWait, as [Lock.Wait], gives up if the lock is taken. It is one try, which only the context cuts short.
const NoWait time.Duration = -1

// A Lock describes what [Client.Hold] and [Client.Acquire] take.
type Lock struct {
	// Keys are taken together.
	Keys []string
	// TTL is the time for which the lock outlives a crashed holder, up to 31 days. The default is 30 s.
	TTL time.Duration
	// Wait limits the time to wait for the lock: the call returns within 2 s of its end. By default only the context does.
	Wait time.Duration
	// HoldAtMost protects against work that hangs: this long after the grant, the term is lost and its renewals stop.
	// Unless it is released, the lock then expires within its TTL. The default is no limit, and a negative one is an error.
	HoldAtMost    time.Duration
	Fence, Shared bool
	Permits       int
}

// Hold runs work under the lock, which is renewed until work returns. The error includes [ErrLost] if the lock ends
// first. Like [sync.Mutex], it is not re-entrant: pass the Term on instead.
func (c *Client) Hold(ctx context.Context, lock Lock, work func(*Term) error) error {
	return c.hold(ctx, lock, thisProcess(), work)
}

// Acquire takes the lock until [Term.Release]. The end of ctx ends only the wait.
func (c *Client) Acquire(ctx context.Context, lock Lock) (*Term, error) {
	return c.begin(ctx, context.WithoutCancel(ctx), lock, thisProcess())
}

func (c *Client) hold(ctx context.Context, lock Lock, label string, work func(*Term) error) (err error) {
	term, err := c.begin(ctx, ctx, lock, label)
	if err != nil {
		return err
	}
	defer func() {
		if lost := term.Release(); err == nil || err == ErrLost {
			err = cmp.Or(lost, err)
		} else if lost != nil {
			err = errors.Join(lost, err)
		}
	}()
	return work(term)
}

func (c *Client) begin(waiting, working context.Context, lock Lock, label string) (*Term, error) {
	if lock.HoldAtMost < 0 {
		return nil, errNegativeLimit
	}
	lock.TTL = cmp.Or(lock.TTL, defaultTTL)
	granted, err := c.acquire(waiting, lock, label)
	if err != nil {
		return nil, err
	}
	return newTerm(working, c, lock, granted), nil
}

func (l Lock) command(verb string, arguments ...any) []any {
	words := []any{"R" + verb}
	if len(l.Keys) != 1 {
		words = []any{"RM" + verb, len(l.Keys)}
	}
	for _, key := range l.Keys {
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

func thisProcess() string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%s:%d", host, os.Getpid())
}

func milliseconds(reply any) time.Duration {
	count, _ := reply.(int64)
	return time.Duration(count) * time.Millisecond
}
