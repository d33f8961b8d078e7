// Workers at each site compete for twelve locks, and count what goes wrong. They retry no failed request.
//
// SERVICE is `RLOCK`, `adopted` or `etcd`, and ADDRESSES has a proxy or member for each site. It answers two requests:
//
//	settle   etcd only; replies `settled` once every member serves a linearizable read
//	stop     stops the workers, tries every lock once more, and replies with the counts as JSON
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	locks = 12
	// It outlasts the run, so that no expiry hides a blocked lock.
	ttl          = 300 * time.Second
	replyTimeout = 15 * time.Second
)

// A step is one request. It returns whether the caller has the lock or, for a release, had it.
type step func(context.Context) (bool, error)

// A lock is one worker's handle.
type lock struct{ take, renew, release step }

type tally struct {
	mutex     sync.Mutex
	Holds     int   `json:"holds"`
	Errors    int   `json:"errors"`
	Lost      int   `json:"lost"`
	Blocked   int   `json:"blocked"`
	SlowestMS int64 `json:"slowest_ms"`
}

func main() {
	service := os.Getenv("SERVICE")
	addresses := strings.Fields(os.Getenv("ADDRESSES"))
	sites := connect(service, addresses)

	var counts tally
	var stopping atomic.Bool
	var workers sync.WaitGroup
	for number := range locks {
		for _, open := range sites {
			handle := open(key(number))
			workers.Go(func() {
				for !stopping.Load() {
					counts.takeTurn(handle)
					pause(50, 150)
				}
			})
		}
	}

	fmt.Println("ready", service)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan() && lines.Text() == "settle"; {
		settle(addresses)
		fmt.Println("settled")
	}
	stopping.Store(true)
	workers.Wait()

	counts.countBlocked(sites[0])
	check(json.NewEncoder(os.Stdout).Encode(&counts))
}

func (t *tally) takeTurn(handle lock) {
	if granted, _ := t.measure(handle.take); !granted {
		return
	}
	t.increment(&t.Holds)

	steps := []step{handle.release}
	if rand.N(2) == 0 {
		steps = []step{handle.renew, handle.release}
	}
	lost := false
	for _, next := range steps {
		pause(50, 500)
		if held, err := t.measure(next); !held && err == nil {
			lost = true
		}
	}
	if lost {
		t.increment(&t.Lost)
	}
}

func (t *tally) countBlocked(open site) {
	// A release that has failed may still finish in the background.
	time.Sleep(3 * time.Second)

	var attempts sync.WaitGroup
	for number := range locks {
		attempts.Go(func() {
			if granted, _ := t.measure(open(key(number)).take); !granted {
				t.increment(&t.Blocked)
			}
		})
	}
	attempts.Wait()
}

func (t *tally) measure(request step) (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	sent := time.Now()
	held, err := request(ctx)

	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.SlowestMS = max(t.SlowestMS, time.Since(sent).Milliseconds())
	if err != nil {
		t.Errors++
	}
	return held, err
}

func (t *tally) increment(counter *int) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	*counter++
}

func key(number int) string { return fmt.Sprint("lock:", number) }

func pause(minMS, maxMS int) {
	time.Sleep(time.Duration(minMS+rand.N(maxMS-minMS)) * time.Millisecond)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
