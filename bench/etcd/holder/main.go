// Holds 20 locks with one service: holder proxy|etcd|redsync ADDRESS...
//
// It prints a line once it has them all, and then asks for a fresh name ten times a second. When its input ends, it
// prints the number of locks that it still holds, and the longest time without a grant.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-redsync/redsync/v4"
	pools "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"redlock-proxy.invalid/redlock"
)

const (
	locks = 20
	ttl   = 15 * time.Second
	// The ttl of a fresh name, and the timeout of its request.
	briefly = 5 * time.Second
)

// A hold takes a lock, calls granted, and returns when the lock is lost.
type hold func(key string, granted func())

// A take asks once for a short lock, and returns whether it was granted.
type take func(ctx context.Context, key string) bool

func main() {
	logging.Disable()
	services := map[string]func([]string) (hold, take){"proxy": withProxy, "etcd": withEtcd, "redsync": withRedsync}
	hold, take := services[os.Args[1]](os.Args[2:])
	var lost atomic.Int64
	for number := range locks {
		var granted sync.WaitGroup
		granted.Add(1)
		go func() {
			hold(fmt.Sprint("lock", number), granted.Done)
			lost.Add(1)
		}()
		granted.Wait()
		// The trouble finds the locks in every phase between two renewals.
		time.Sleep(ttl / 3 / locks)
	}
	fmt.Println("holding")
	pause := probe(take)
	_, err := io.ReadAll(os.Stdin)
	check(err)
	fmt.Printf("%d; %s\n", locks-lost.Load(), pause())
}

// probe keeps asking for fresh names. The function that it returns describes the longest pause so far.
func probe(take take) func() string {
	var mutex sync.Mutex
	var longest time.Duration
	last := time.Now()
	go func() {
		for now := range time.Tick(100 * time.Millisecond) {
			go func() {
				ctx, cancel := context.WithTimeout(context.Background(), briefly)
				defer cancel()
				if take(ctx, fmt.Sprint("fresh", now.UnixMicro())) {
					mutex.Lock()
					defer mutex.Unlock()
					longest, last = max(longest, time.Since(last)), time.Now()
				}
			}()
		}
	}()
	return func() string {
		mutex.Lock()
		defer mutex.Unlock()
		if time.Since(last) > max(longest, briefly) {
			return fmt.Sprintf("over %.0f s", time.Since(last).Seconds())
		}
		return fmt.Sprintf("%.1f s", longest.Seconds())
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func withProxy(addresses []string) (hold, take) {
	client, err := redlock.New("redis://"+addresses[0], "redis://"+addresses[1])
	check(err)
	var proxies []*redis.Client
	for _, address := range addresses {
		proxies = append(proxies, redis.NewClient(&redis.Options{Addr: address, MaxRetries: -1, PoolSize: 100}))
	}
	var turn atomic.Int64
	plain := func(ctx context.Context, key string) bool {
		return proxies[turn.Add(1)%2].Do(ctx, "RLOCK", key, briefly.Milliseconds()).Err() == nil
	}
	return func(key string, granted func()) {
		_ = client.Hold(context.Background(), redlock.Lock{Keys: []string{key}, TTL: ttl}, func(term *redlock.Term) error {
			granted()
			<-term.Done()
			return nil
		})
	}, plain
}

func withEtcd(addresses []string) (hold, take) {
	client, err := clientv3.New(clientv3.Config{Endpoints: addresses, Logger: zap.NewNop()})
	check(err)
	plain := func(ctx context.Context, key string) bool {
		lease, err := client.Grant(ctx, int64(briefly.Seconds()))
		if err == nil {
			_, err = client.Put(ctx, key, "", clientv3.WithLease(lease.ID))
		}
		return err == nil
	}
	return func(key string, granted func()) {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(int(ttl.Seconds())))
		check(err)
		check(concurrency.NewMutex(session, key).Lock(context.Background()))
		granted()
		<-session.Done()
	}, plain
}

// withRedsync adds the loop that the library lacks: it renews as the others do, and retries until the validity ends.
func withRedsync(addresses []string) (hold, take) {
	var servers []pools.Pool
	for _, address := range addresses {
		servers = append(servers, goredis.NewPool(redis.NewClient(&redis.Options{Addr: address})))
	}
	plain := func(ctx context.Context, key string) bool {
		return redsync.New(servers...).NewMutex(key, redsync.WithExpiry(briefly)).TryLockContext(ctx) == nil
	}
	return func(key string, granted func()) {
		mutex := redsync.New(servers...).NewMutex(key, redsync.WithExpiry(ttl))
		check(mutex.Lock())
		granted()
		for until := mutex.Until(); time.Now().Before(until); {
			until = mutex.Until()
			time.Sleep(max(time.Until(until)-ttl*2/3, 100*time.Millisecond))
			_, _ = mutex.Extend()
		}
	}, plain
}
