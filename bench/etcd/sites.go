package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// hold is how long a waiter keeps the lock.
const hold = 20 * time.Millisecond

// sites has a client for each proxy or etcd member, which knows no other.
type sites []service

// concurrently calls f with 0 to count-1, and waits for all calls.
func concurrently(count int, f func(int)) {
	var calls sync.WaitGroup
	for i := range count {
		calls.Go(func() { f(i) })
	}
	calls.Wait()
}

// measure spreads lockers over the sites, and returns the workload's result as JSON.
func (s sites) measure(clients int, workload func([]locker) any) (string, error) {
	lockers := make([]locker, clients)
	failures := make([]error, clients)
	concurrently(clients, func(i int) { lockers[i], failures[i] = s[i%len(s)].newLocker() })
	if err := errors.Join(failures...); err != nil {
		return "", err
	}
	defer concurrently(clients, func(i int) { lockers[i].close() })
	line, err := json.Marshal(workload(lockers))
	return string(line), err
}

// An outcome is the result of one race. A winner's time counts from its own request.
type outcome struct {
	WinnersUS []int64 `json:"winners_us"`
	LastUS    int64   `json:"last_us"`
	Error     string  `json:"error,omitempty"`
}

// races runs count races for fresh keys, one at a time.
func races(lockers []locker, count int, prefix string) []outcome {
	// Fill the connection pools, because a client that has to connect first would miss its race.
	concurrently(len(lockers), func(i int) { lockers[i].tryLock(fmt.Sprint(prefix, "warm-up:", i)) })
	outcomes := make([]outcome, count)
	for i := range outcomes {
		outcomes[i] = race(lockers, i, fmt.Sprint(prefix, i))
	}
	return outcomes
}

// race has all lockers ask at once, beginning with first. The winner keeps the lock, so a second winner is a fault.
func race(lockers []locker, first int, key string) (o outcome) {
	var mutex sync.Mutex
	concurrently(len(lockers), func(i int) {
		asked := time.Now()
		won, err := lockers[(first+i)%len(lockers)].tryLock(key)
		took := time.Since(asked).Microseconds()
		mutex.Lock()
		defer mutex.Unlock()
		o.LastUS = max(o.LastUS, took)
		if err != nil {
			o.Error = err.Error()
		} else if won {
			o.WinnersUS = append(o.WinnersUS, took)
		}
	})
	return o
}

// A turn is one wait for the lock, with times from the start of the workload.
type turn struct {
	Client    int    `json:"client"`
	AskedUS   int64  `json:"asked_us"`
	GrantedUS int64  `json:"granted_us"`
	Error     string `json:"error,omitempty"`
}

// queue has each locker wait for key, hold it and release it, in a loop. After span, the queue drains.
func queue(lockers []locker, span time.Duration, key string) []turn {
	turns := make([][]turn, len(lockers))
	began := time.Now()
	concurrently(len(lockers), func(client int) {
		time.Sleep(time.Duration(client) * hold / 2)
		for asked := time.Since(began); asked < span; asked = time.Since(began) {
			_, unlock, err := lockers[client].lock(context.Background(), key)
			t := turn{Client: client, AskedUS: asked.Microseconds(), GrantedUS: time.Since(began).Microseconds()}
			time.Sleep(hold)
			if err == nil {
				err = unlock()
			}
			if err != nil {
				t.Error = err.Error()
			}
			turns[client] = append(turns[client], t)
		}
	})
	return slices.Concat(turns...)
}
