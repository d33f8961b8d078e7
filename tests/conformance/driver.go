// Takes and releases locks with the Go package, as its input says.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"runtime"
	"strings"
	"time"

	"redlock-proxy.invalid/redlock"
)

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
		case "count":
			fmt.Println(words[1], runtime.NumGoroutine())
		default:
			actions[lines.Text()]()
		}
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
		fmt.Println(job, "held")
		select {
		case <-given:
		case <-term.Done():
		}
		return nil
	})
	if err != nil {
		fmt.Println(job, "failed", strings.ReplaceAll(err.Error(), "\n", " "))
	} else {
		fmt.Println(job, "released")
	}
}
