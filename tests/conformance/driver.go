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
			given, detached := make(chan struct{}), make(chan struct{})
			actions["detach "+words[1]] = func() { close(detached) }
			actions["cancel "+words[1]], actions["give "+words[1]] = cancel, func() { close(given) }
			go hold(ctx, cancel, locks, given, detached, words[1], words[2:])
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

// run does the work under the lock that the words of `take` describe.
func run(ctx context.Context, locks *redlock.Client, words []string, work func(*redlock.Term) error) error {
	ttl, _ := time.ParseDuration(words[1] + "ms")
	lock := redlock.Lock{Keys: strings.Split(words[0], ","), TTL: ttl, Shared: words[2] == "shared", Fence: words[2] == "fenced"}
	switch words[2] {
	case "once":
		lock.Wait = redlock.NoWait
	case "permits":
		lock.Permits = 2
	}
	if len(words) > 4 {
		lock.HoldAtMost, _ = time.ParseDuration(words[4] + "ms")
	}
	if len(words) <= 5 {
		return locks.Hold(ctx, lock, work)
	}

	term, err := locks.Resume(ctx, lock, strings.ReplaceAll(words[5], "|", "\n"))
	if err != nil {
		return err
	}
	return cmp.Or(work(term), term.Release())
}

func hold(ctx context.Context, cancel func(), locks *redlock.Client, given, detached chan struct{}, job string, words []string) {
	patience, _ := time.ParseDuration(words[3] + "ms")
	limit := time.AfterFunc(patience, cancel)
	err := run(ctx, locks, words, func(term *redlock.Term) error {
		limit.Stop()
		terms.Store(job, term)
		fmt.Println(job, "held")
		select {
		case <-given:
		case <-detached:
			token, err := term.Detach()
			fmt.Println(job, "detached", term.Owner, strings.ReplaceAll(token, "\n", "|"))
			return err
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
