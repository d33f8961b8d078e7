package main

import (
	"context"
	"crypto/rand"
	"errors"
	"log"
	"time"

	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	renewScript   = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2]) or 0"
	releaseScript = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0"
)

// A site opens handles that share one client.
type site func(key string) lock

func connect(service string, addresses []string) (sites []site) {
	for _, address := range addresses {
		switch service {
		case "RLOCK":
			sites = append(sites, newProxy(address).native)
		case "adopted":
			sites = append(sites, newProxy(address).adopted)
		case "etcd":
			// It knows all members, as a proxy knows all primaries.
			sites = append(sites, newEtcd(addresses...).mutex)
		default:
			log.Fatal("set SERVICE to RLOCK, adopted or etcd")
		}
	}
	return sites
}

type proxy struct{ *redis.Client }

func newProxy(address string) proxy {
	return proxy{redis.NewClient(&redis.Options{Addr: address, MaxRetries: -1, PoolSize: locks, ReadTimeout: replyTimeout})}
}

func (p proxy) native(key string) lock {
	var token any
	return lock{
		take: func(ctx context.Context) (bool, error) {
			reply := p.Do(ctx, "RLOCK", key, ttl.Milliseconds(), "FENCE")
			if grant, err := reply.Slice(); err == nil {
				token = grant[0]
			}
			return succeeded(reply)
		},
		renew: func(ctx context.Context) (bool, error) {
			return succeeded(p.Do(ctx, "REXTEND", key, token, ttl.Milliseconds(), "WITHIN", replyTimeout.Milliseconds()))
		},
		release: func(ctx context.Context) (bool, error) {
			return succeeded(p.Do(ctx, "RUNLOCK", key, token))
		},
	}
}

func (p proxy) adopted(key string) lock {
	var value string
	return lock{
		take: func(ctx context.Context) (bool, error) {
			value = rand.Text()
			return succeeded(p.Do(ctx, "SET", key, value, "NX", "PX", ttl.Milliseconds()))
		},
		renew: func(ctx context.Context) (bool, error) {
			return succeeded(p.Eval(ctx, renewScript, []string{key}, value, ttl.Milliseconds()))
		},
		release: func(ctx context.Context) (bool, error) {
			return succeeded(p.Eval(ctx, releaseScript, []string{key}, value))
		},
	}
}

func succeeded(reply *redis.Cmd) (bool, error) {
	value, err := reply.Result()
	if errors.Is(err, redis.Nil) {
		return false, nil
	}
	return err == nil && value != int64(0), err
}

type etcd struct{ *clientv3.Client }

func newEtcd(addresses ...string) etcd {
	client, err := clientv3.New(clientv3.Config{Endpoints: addresses, Logger: zap.NewNop()})
	check(err)
	return etcd{client}
}

func (e etcd) mutex(key string) lock {
	session, err := concurrency.NewSession(e.Client, concurrency.WithTTL(int(ttl.Seconds())))
	check(err)
	mutex := concurrency.NewMutex(session, key)
	return lock{
		take: func(ctx context.Context) (bool, error) {
			err := mutex.TryLock(ctx)
			if errors.Is(err, concurrency.ErrLocked) {
				return false, nil
			}
			return err == nil, err
		},
		renew: func(ctx context.Context) (bool, error) {
			_, err := e.KeepAliveOnce(ctx, session.Lease())
			return err == nil, err
		},
		// Unlock would not report whether the lock was still held.
		release: func(ctx context.Context) (bool, error) {
			reply, err := e.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpDelete(mutex.Key())).Commit()
			return err == nil && reply.Succeeded, err
		},
	}
}

// settle is etcd's counterpart of `primaries --wait`.
func settle(addresses []string) {
	for _, address := range addresses {
		member := newEtcd(address)
		for !member.isHealthy() {
			time.Sleep(100 * time.Millisecond)
		}
		member.Close()
	}
}

func (e etcd) isHealthy() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_, err := e.Get(ctx, "health")
	return err == nil
}
