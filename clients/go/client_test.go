// These tests run against the proxies in PROXIES. tests/conformance covers the faults.
package redlock_test

import (
	"context"
	"errors"
	"iter"
	"os"
	"strings"
	"testing"
	"time"

	"redlock-proxy.invalid/redlock"
)

func connect(t *testing.T) *redlock.Client {
	t.Parallel()
	client, err := redlock.New(strings.Split(os.Getenv("PROXIES"), ",")...)
	expect(t, err, nil)
	t.Cleanup(func() { client.Close() })
	return client
}

func expect(t *testing.T, err, wanted error) {
	t.Helper()
	if !errors.Is(err, wanted) {
		t.Fatalf("got %v, want %v", err, wanted)
	}
}

func nothing(*redlock.Term) error { return nil }

func TestLockOutlivesItsTTL(t *testing.T) {
	client := connect(t)
	both := redlock.Lock{Keys: []string{"go:a", "go:b"}, TTL: 3 * time.Second}
	expect(t, client.Hold(t.Context(), both, func(term *redlock.Term) error {
		brief, cancel := context.WithTimeout(term, 50*time.Millisecond)
		defer cancel()
		expect(t, client.Hold(brief, both, nothing), context.DeadlineExceeded)
		expect(t, client.Hold(term, redlock.Lock{Keys: both.Keys[1:], Wait: 4 * time.Second}, nothing), redlock.ErrNotAcquired)
		return term.Err()
	}), nil)
	expect(t, client.Hold(t.Context(), redlock.Lock{Keys: both.Keys, Wait: redlock.NoWait}, nothing), nil)
}

func TestModes(t *testing.T) {
	client := connect(t)
	for _, lock := range []redlock.Lock{{Shared: true}, {Permits: 2}} {
		lock.Keys, lock.Wait = []string{"go:mode"}, redlock.NoWait
		expect(t, client.Hold(t.Context(), lock, func(term *redlock.Term) error { return client.Hold(term, lock, nothing) }), nil)
	}
	if client.Hold(t.Context(), redlock.Lock{}, nothing) == nil {
		t.Fatal("a lock without keys was granted")
	}
}

func TestFollowersSeeEachLeader(t *testing.T) {
	client := connect(t)
	next, stop := iter.Pull2(client.Observe(t.Context(), "go:leader"))
	defer stop()
	var fence int64
	for _, value := range []string{"host:1#a", "host:2"} {
		expect(t, client.Campaign(t.Context(), "go:leader", value, 0, func(term *redlock.Term) error {
			leader, err, _ := next()
			if leader != value || term.Fence <= fence {
				t.Errorf("%q leads with %d after %d", leader, term.Fence, fence)
			}
			fence = term.Fence
			return err
		}), nil)
	}
}

func TestLossCancelsTheWork(t *testing.T) {
	client := connect(t)
	expect(t, client.Hold(t.Context(), redlock.Lock{Keys: []string{"go:lost"}, TTL: 2 * time.Second}, func(term *redlock.Term) error {
		client.Close()
		<-term.Done()
		return nil
	}), redlock.ErrLost)
}
