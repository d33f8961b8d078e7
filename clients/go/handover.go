package redlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// A refused extension still extends the keys that the token does hold, so several keys get this ttl first.
const probeTTL = 5 * time.Second

var (
	errNotHeld = fmt.Errorf("%w: this token does not hold the lock: it was released or has expired, or the token is wrong", ErrLost)
	errTooLate = errors.New("redlock: the extension came too late: raise the ttl")
)

// Detach stops the renewals without a release, and returns the token for [Client.Resume] or `redlock-proxy unlock`. The
// lock lasts for its remaining validity. The term ends, and neither Release nor the end of [Client.Hold] releases it.
//
// The error includes [ErrLost] if the term had ended before.
func (t *Term) Detach() (string, error) {
	if !t.Held() || t.isReleased.Swap(true) {
		return "", cmp.Or(t.Release(), ErrLost)
	}
	t.end()

	// This is what `redlock-proxy lock` prints.
	if t.Fence != 0 {
		return fmt.Sprintf("%s\n%d", t.token, t.Fence), nil
	}
	return fmt.Sprint(t.token), nil
}

// Resume is like [Client.Acquire], but takes up a lock with a token from [Term.Detach] or `redlock-proxy lock`. The
// error includes [ErrLost] unless the token holds all keys.
//
// Only Keys, TTL and HoldAtMost apply: the token decides the mode. An outage is retried for 5 s. A failure releases
// nothing.
func (c *Client) Resume(ctx context.Context, lock Lock, token string) (*Term, error) {
	if lock.HoldAtMost < 0 {
		return nil, errNegativeLimit
	}
	lock.TTL = cmp.Or(lock.TTL, defaultTTL)
	granted := parseToken(token)
	for began, failures := time.Now(), 0; c.closing.Err() == nil; failures++ {
		err := c.confirm(ctx, lock, granted)
		if err == nil {
			return newTerm(context.WithoutCancel(ctx), c, lock, granted), nil
		}
		if err == errNotHeld || !isTransient(err) || time.Since(began) >= balancerDelay {
			return nil, err
		}
		if !c.pause(ctx, failures) {
			return nil, withCause(ctx.Err(), &err)
		}
	}
	return nil, context.Cause(c.closing)
}

// confirm extends the lock, and records its validity in granted.
func (c *Client) confirm(ctx context.Context, lock Lock, granted *grant) error {
	if len(lock.Keys) > 1 {
		probe := lock.command("EXTEND", granted.token, min(lock.TTL, probeTTL).Milliseconds())
		if reply, _, err := c.ask(ctx, claim{lock.Keys, granted.token}, probe...); err != nil || reply == nil {
			return cmp.Or(err, errNotHeld)
		}
	}

	// The remaining validity is unknown, and WITHIN could revive a lock that has ended.
	words := lock.command("EXTEND", granted.token, lock.TTL.Milliseconds())
	granted.sent = time.Now()
	reply, _, err := c.ask(ctx, claim{lock.Keys, granted.token}, words...)
	granted.until = granted.sent.Add(milliseconds(reply))
	switch {
	case err != nil:
		return err
	case reply == nil:
		return errNotHeld
	case time.Until(granted.until) <= 0:
		return errTooLate
	}
	return nil
}

// parseToken returns a grant that has no validity yet.
func parseToken(text string) *grant {
	granted, token := &grant{}, strings.TrimRightFunc(text, unicode.IsSpace)
	if space := strings.LastIndexFunc(token, unicode.IsSpace); space >= 0 {
		if fence, err := strconv.ParseInt(strings.TrimSpace(token[space:]), 10, 64); err == nil {
			token, granted.fence = strings.TrimRightFunc(token[:space], unicode.IsSpace), fence
		}
	}
	if owner, _, ok := strings.CutLast(token, ":"); ok {
		granted.owner = owner
	}
	granted.token = token
	return granted
}
