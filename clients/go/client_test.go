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
	expect(t, client.Hold(context.Background(), both, func(term *redlock.Term) error {
		brief, cancel := context.WithTimeout(term, 50*time.Millisecond)
		defer cancel()
		expect(t, client.Hold(brief, both, nothing), context.DeadlineExceeded)
		expect(t, client.Hold(term, redlock.Lock{Keys: both.Keys[1:], Wait: 4 * time.Second}, nothing), redlock.ErrNotAcquired)
		return term.Err()
	}), nil)
	expect(t, client.Hold(context.Background(), redlock.Lock{Keys: both.Keys, Wait: redlock.NoWait}, nothing), nil)
}

func TestModes(t *testing.T) {
	client := connect(t)
	for _, lock := range []redlock.Lock{{Shared: true}, {Permits: 2}} {
		lock.Keys, lock.Wait = []string{"go:mode"}, redlock.NoWait
		expect(t, client.Hold(context.Background(), lock, func(term *redlock.Term) error { return client.Hold(term, lock, nothing) }), nil)
	}
	if client.Hold(context.Background(), redlock.Lock{}, nothing) == nil {
		t.Fatal("a lock without keys was granted")
	}
}

func TestFollowersSeeEachLeader(t *testing.T) {
	client := connect(t)
	next, stop := iter.Pull2(client.Observe(context.Background(), "go:leader"))
	defer stop()
	var fence int64
	for _, value := range []string{"host:1#a", "host:2"} {
		expect(t, client.Campaign(context.Background(), "go:leader", value, 0, func(term *redlock.Term) error {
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
	expect(t, client.Hold(context.Background(), redlock.Lock{Keys: []string{"go:lost"}, TTL: 2 * time.Second}, func(term *redlock.Term) error {
		client.Close()
		<-term.Done()
		return nil
	}), redlock.ErrLost)
}

func TestAcquireOutlivesItsContext(t *testing.T) {
	client, lock := connect(t), redlock.Lock{Keys: []string{"go:apart"}, Wait: redlock.NoWait}
	ctx, cancel := context.WithCancel(context.Background())
	term, err := client.Acquire(ctx, lock)
	expect(t, err, nil)
	cancel()
	expect(t, term.Err(), nil)
	expect(t, client.Hold(term, lock, nothing), redlock.ErrNotAcquired)
	if leader, err := client.Leader(term, "go:apart"); err != nil || !strings.HasPrefix(term.Owner, leader+"#") {
		t.Fatalf("%q leads: %v", leader, err)
	}
	expect(t, errors.Join(term.Release(), term.Release()), nil)
	expect(t, context.Cause(term), redlock.ErrLost)
	if leader, err := client.Leader(context.Background(), "go:apart"); leader != "" || err != nil || term.Held() {
		t.Fatalf("%q leads after the release: %v", leader, err)
	}
}

func TestCancelledWorkStillHoldsItsLock(t *testing.T) {
	client := connect(t)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	expect(t, client.Hold(ctx, redlock.Lock{Keys: []string{"go:drain"}, TTL: 3 * time.Second}, func(term *redlock.Term) error {
		cancel()
		time.Sleep(3 * time.Second)
		if !term.Held() {
			t.Error("the lock has ended")
		}
		return term.Err()
	}), context.Canceled)
}
