// Takes and releases locks with the Go package, as its input says.
package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"redlock-proxy.invalid/redlock"
)

// The term of each job.
var terms sync.Map

func main() {
	locks, err := redlock.New(strings.Split(os.Getenv("PROXIES"), ",")...)
	if err != nil {
		log.Fatal(err)
	}
	actions := map[string]func(){}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch words := strings.Fields(lines.Text()); words[0] {
		case "take":
			ctx, cancel := context.WithCancel(context.Background())
			given := make(chan struct{})
			actions["cancel "+words[1]], actions["give "+words[1]] = cancel, func() { close(given) }
			go hold(ctx, cancel, locks, given, words[1], words[2:])
		case "leader":
			leader, err := locks.Leader(context.Background(), words[2])
			fmt.Println(words[1], leader, err)
		case "observe":
			go observe(locks, words[1], words[2])
		case "validity":
			term, _ := terms.Load(words[1])
			fmt.Println(words[1], term.(*redlock.Term).Validity().Milliseconds())
		case "count":
			fmt.Println(words[1], runtime.NumGoroutine())
		default:
			actions[lines.Text()]()
		}
	}
}

func observe(locks *redlock.Client, job, key string) {
	for leader, err := range locks.Observe(context.Background(), key) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(job, cmp.Or(leader, "none"))
	}
}

func hold(ctx context.Context, cancel func(), locks *redlock.Client, given chan struct{}, job string, words []string) {
	ttl, _ := time.ParseDuration(words[1] + "ms")
	patience, _ := time.ParseDuration(words[3] + "ms")
	lock := redlock.Lock{Keys: words[:1], TTL: ttl, Shared: words[2] == "shared"}
	switch words[2] {
	case "once":
		lock.Wait = redlock.NoWait
	case "permits":
		lock.Permits = 2
	}
	limit := time.AfterFunc(patience, cancel)
	err := locks.Hold(ctx, lock, func(term *redlock.Term) error {
		limit.Stop()
		terms.Store(job, term)
		fmt.Println(job, "held")
		select {
		case <-given:
		case <-term.Done():
			if words[2] == "watch" {
				fmt.Println(job, "lost")
				<-given
			}
		}
		return nil
	})
	if err != nil {
		fmt.Println(job, "failed", strings.ReplaceAll(err.Error(), "\n", " "))
	} else {
		fmt.Println(job, "released")
	}
}
