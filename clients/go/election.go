package redlock

import (
	"context"
	"iter"
	"strings"
	"time"
)

const pollInterval = 500 * time.Millisecond

// Campaign runs work as the leader, and then resigns. Followers see value. For ttl, see [Lock].
func (c *Client) Campaign(ctx context.Context, election, value string, ttl time.Duration, work func(*Term) error) error {
	return c.hold(ctx, Lock{Keys: []string{election}, TTL: ttl, Fence: true}, value, work)
}

// Observe yields the leader's value, or "" if there is no leader: first the current one, and then each change. It ends
// with ctx, or after an error that no retry can fix.
func (c *Client) Observe(ctx context.Context, election string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for last := any(nil); ctx.Err() == nil; sleep(ctx, pollInterval) {
			reply, err := c.ask("RINSPECT", election)
			if err != nil && !isTransient(err) {
				yield("", err)
				return
			}
			fields := map[any]any{}
			for pairs, _ := reply.([]any); len(pairs) >= 2; pairs = pairs[2:] {
				fields[pairs[0]] = pairs[1]
			}
			leader, _ := fields["owner"].(string)
			if end := strings.LastIndex(leader, "#"); end >= 0 {
				leader = leader[:end]
			}
			if isKnown := fields["state"] == "held" || fields["state"] == "free"; isKnown && last != leader {
				if last = leader; !yield(leader, nil) {
					return
				}
			}
		}
	}
}
