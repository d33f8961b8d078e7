package main

import (
	"context"
	"encoding/json"
	"log"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// attemptTimeout bounds one lock and release in longestGap. Without it, a request that was forwarded to a dead leader
// would wait for etcd's own timeout of seven seconds, long after the election.
const attemptTimeout = 100 * time.Millisecond

// A result has the fields that tests/peers/README.md describes.
type result struct {
	Pairs     int   `json:"pairs"`
	HandOvers int64 `json:"hand_overs"`
	ElapsedUS int64 `json:"elapsed_us"`
	P50US     int64 `json:"p50_us"`
	P99US     int64 `json:"p99_us"`
	P999US    int64 `json:"p999_us"`
	Errors    int64 `json:"errors"`
	Clients   []int `json:"clients"`
}

// drive has each worker lock and release its key in a loop. Creating and closing the lockers is not timed.
func drive(s service, clients int, span time.Duration, key func(client int) string) (string, error) {
	lockers := make([]locker, clients)
	for client := range lockers {
		l, err := s.newLocker()
		if err != nil {
			return "", err
		}
		defer l.close()
		lockers[client] = l
	}
	latencies := make([][]int64, clients)
	var holder, handOvers, errors atomic.Int64
	var workers sync.WaitGroup
	began := time.Now()
	for client, l := range lockers {
		workers.Go(func() {
			var previous int64
			for asked := time.Now(); asked.Sub(began) < span; asked = time.Now() {
				fence, unlock, err := l.lock(context.Background(), key(client))
				if err == nil {
					if holder.Swap(int64(client)) != int64(client) {
						handOvers.Add(1)
					}
					err = unlock()
				}
				if err != nil || fence <= previous {
					log.Printf("fencing token %d after %d, error: %v", fence, previous, err)
					errors.Add(1)
					continue
				}
				previous = fence
				latencies[client] = append(latencies[client], time.Since(asked).Microseconds())
			}
		})
	}
	workers.Wait()

	r := result{ElapsedUS: time.Since(began).Microseconds(), HandOvers: handOvers.Load(), Errors: errors.Load()}
	for _, own := range latencies {
		r.Clients = append(r.Clients, len(own))
	}
	all := slices.Concat(latencies...)
	slices.Sort(all)
	if r.Pairs = len(all); r.Pairs > 0 {
		percentile := func(perMille int) int64 { return all[(len(all)*perMille+999)/1000-1] }
		r.P50US, r.P99US, r.P999US = percentile(500), percentile(990), percentile(999)
	}
	line, err := json.Marshal(r)
	return string(line), err
}

// longestGap locks and releases for span, and returns the longest time without a grant in microseconds. Each attempt
// has a new key, so that a lock whose release was lost delays no other.
func longestGap(s service, span time.Duration, prefix string) (int64, error) {
	l, err := s.newLocker()
	if err != nil {
		return 0, err
	}
	defer l.close()
	var longest time.Duration
	began := time.Now()
	granted := began
	for attempt := 0; time.Since(began) < span; attempt++ {
		ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
		// After a timeout, etcd's mutex deletes its key without any deadline, so the attempt cannot be awaited.
		done := make(chan time.Time, 1)
		go func() {
			if _, unlock, err := l.lock(ctx, prefix+strconv.Itoa(attempt)); err == nil {
				at := time.Now()
				unlock()
				done <- at
			}
			close(done)
		}()
		select {
		case at, ok := <-done:
			if ok {
				longest, granted = max(longest, at.Sub(granted)), at
			}
		case <-ctx.Done():
		}
		cancel()
	}
	return max(longest, time.Since(granted)).Microseconds(), nil
}
