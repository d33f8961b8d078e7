// A replica with gocron in it.
package main

import (
	"context"
	"log"
	"os/exec"
	"time"

	"github.com/go-co-op/gocron/v2"
	"redlock-proxy.invalid/redlock"
)

func report(ctx context.Context) error {
	return exec.CommandContext(ctx, "./note", "ticks").Run()
}

func main() {
	ctx := context.Background()
	locks, err := redlock.New("redis://127.0.0.1:6379")
	if err != nil {
		log.Fatal(err)
	}
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		err := locks.Hold(ctx, redlock.Lock{Keys: []string{"scheduler"}}, func(term *redlock.Term) error {
			scheduler, err := gocron.NewScheduler()
			if err != nil {
				return err
			}
			defer scheduler.Shutdown()
			when := gocron.CronJob("*/5 * * * * *", true)
			if _, err := scheduler.NewJob(when, gocron.NewTask(report), gocron.WithContext(term)); err != nil {
				return err
			}
			scheduler.Start()
			<-term.Done()
			return nil
		})
		if err != nil {
			log.Print(err)
		}
	}
}
