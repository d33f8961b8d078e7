// Leads with the Go package.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"redlock-proxy.invalid/redlock"
)

func main() {
	key := os.Getenv("KEY")
	waiters, _ := strconv.Atoi(os.Getenv("WAITERS"))
	pause, _ := time.ParseDuration(os.Getenv("BLOCK_S") + "s")
	locks, err := redlock.New(strings.Split(os.Getenv("PROXIES"), ",")...)
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(locks.Campaign(context.Background(), key, "me", 15*time.Second, func(term *redlock.Term) error {
		for range waiters {
			go locks.Hold(term, redlock.Lock{Keys: []string{key}}, func(*redlock.Term) error { return nil })
		}
		for began := time.Now(); term.Err() == nil; began = time.Now() {
			fmt.Println(began.UnixMilli())
			time.Sleep(pause)
			pause = 200 * time.Millisecond
		}
		return nil
	}))
}
