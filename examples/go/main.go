// Writes a report on only one host at a time, however long that takes.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
	"redlock-proxy.invalid/redlock"
)

func main() {
	address := "127.0.0.1:" + cmp.Or(os.Getenv("PROXY_PORT"), "6379")
	locks, err := redlock.New("redis://" + address)
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close()
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()
	report := os.Getenv("KEY_PREFIX") + "report"

	lock := redlock.Lock{Keys: []string{report}, TTL: 6 * time.Second, Wait: redlock.NoWait}
	err = locks.Hold(context.Background(), lock, func(term *redlock.Term) error {
		for part := 1; part <= 3; part++ {
			if err := term.Err(); err != nil {
				return err
			}
			line := fmt.Sprintf("%d part %d of 3", os.Getpid(), part)
			if err := client.RPush(term, report+":log", line).Err(); err != nil {
				return err
			}
			select {
			case <-time.After(2500 * time.Millisecond): // the work
			case <-term.Done():
				return term.Err()
			}
		}
		return nil
	})
	switch {
	case errors.Is(err, redlock.ErrNotAcquired):
		fmt.Println("another host is at it")
	case err != nil:
		log.Fatal(err)
	default:
		fmt.Println("the report is written")
	}
}
