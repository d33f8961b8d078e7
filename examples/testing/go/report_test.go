package report

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"redlock-proxy.invalid/redlock"
)

// The code under test.
func writeReport(locks *redlock.Client, writePart func(context.Context)) error {
	lock := redlock.Lock{Keys: []string{"report"}, TTL: 6 * time.Second, Wait: redlock.NoWait}
	return locks.Hold(context.Background(), lock, func(term *redlock.Term) error {
		for part := 0; part < 3 && term.Err() == nil; part++ {
			writePart(term)
		}
		return nil
	})
}

func TestTheLockIsHeldByAnother(t *testing.T) {
	_, locks := startProxy(t)
	other, err := locks.Acquire(context.Background(), redlock.Lock{Keys: []string{"report"}})
	must(t, err)
	defer other.Release()
	err = writeReport(locks, func(context.Context) { t.Error("it has written") })
	if !errors.Is(err, redlock.ErrNotAcquired) {
		t.Errorf("got %v", err)
	}
}

func TestTheLockIsLostDuringTheWork(t *testing.T) {
	proxy, locks := startProxy(t)
	parts := 0
	err := writeReport(locks, func(ctx context.Context) {
		parts++
		must(t, proxy.breakLock("report"))
		<-ctx.Done()
	})
	if !errors.Is(err, redlock.ErrLost) || parts != 1 {
		t.Errorf("got %v after %d parts", err, parts)
	}
}

func TestTheProxyIsUnreachable(t *testing.T) {
	proxy, locks := startProxy(t)
	proxy.stop()
	err := writeReport(locks, func(context.Context) { t.Error("it has written") })
	if !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("got %v", err)
	}
}
