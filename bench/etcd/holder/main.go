// Holds 20 locks with one service: holder proxy|etcd|redsync ADDRESS...
//
// It prints a line once it has them all, and when its input ends, the number that it still holds.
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
)

// A hold takes a lock, calls granted, and returns when the lock is lost.
type hold func(key string, granted func())

func main() {
	logging.Disable()
	services := map[string]func([]string) hold{"proxy": withProxy, "etcd": withEtcd, "redsync": withRedsync}
	hold := services[os.Args[1]](os.Args[2:])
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
	_, err := io.ReadAll(os.Stdin)
	check(err)
	fmt.Println(locks - lost.Load())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func withProxy(addresses []string) hold {
	client, err := redlock.New("redis://"+addresses[0], "redis://"+addresses[1])
	check(err)
	return func(key string, granted func()) {
		_ = client.Hold(context.Background(), redlock.Lock{Keys: []string{key}, TTL: ttl}, func(term *redlock.Term) error {
			granted()
			<-term.Done()
			return nil
		})
	}
}

func withEtcd(addresses []string) hold {
	client, err := clientv3.New(clientv3.Config{Endpoints: addresses, Logger: zap.NewNop()})
	check(err)
	return func(key string, granted func()) {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(int(ttl.Seconds())))
		check(err)
		check(concurrency.NewMutex(session, key).Lock(context.Background()))
		granted()
		<-session.Done()
	}
}

// withRedsync adds the loop that the library lacks: it renews as the others do, and retries until the validity ends.
func withRedsync(addresses []string) hold {
	var servers []pools.Pool
	for _, address := range addresses {
		servers = append(servers, goredis.NewPool(redis.NewClient(&redis.Options{Addr: address})))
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
	}
}
