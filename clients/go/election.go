package redlock

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"time"
)

const pollInterval = 500 * time.Millisecond

// Campaign runs work as the leader, and then resigns. Followers see value. For ttl, see [Lock].
func (c *Client) Campaign(ctx context.Context, election, value string, ttl time.Duration, work func(*Term) error) error {
	return c.hold(ctx, Lock{Keys: []string{election}, TTL: ttl, Fence: true}, value, work)
}

// Leader returns the leader's value, or "" if there is no leader. It fails if no proxy can tell.
func (c *Client) Leader(ctx context.Context, election string) (string, error) {
	for began := time.Now(); ; sleep(ctx, retryDelay) {
		reply, _, err := c.ask(ctx, claim{}, "RINSPECT", election)
		if err != nil {
			return "", err
		}
		fields := map[any]any{}
		for pairs, _ := reply.([]any); len(pairs) >= 2; pairs = pairs[2:] {
			fields[pairs[0]] = pairs[1]
		}
		switch state := fields["state"]; {
		case state == "held":
			leader, _ := fields["owner"].(string)
			if end := strings.LastIndex(leader, "#"); end >= 0 {
				leader = leader[:end]
			}
			return leader, nil
		case state == "free" && fields["incomplete"] == nil:
			return "", nil
		case time.Since(began) >= timeout:
			return "", fmt.Errorf("redlock: the primaries cannot tell who holds %s: it is %v", election, state)
		}
	}
}

// Observe yields the leader's value, or "" if there is no leader: first the current one, and then each change. It ends
// with ctx, or after an error that no retry can fix.
func (c *Client) Observe(ctx context.Context, election string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for last := any(nil); ctx.Err() == nil; sleep(ctx, pollInterval) {
			leader, err := c.Leader(ctx, election)
			if err != nil && !isTransient(err) {
				yield("", err)
				return
			}
			if err == nil && last != leader {
				if last = leader; !yield(leader, nil) {
					return
				}
			}
		}
	}
}
