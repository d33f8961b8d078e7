package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// startupTimeout only guards against hangs, such as a cluster that elects no leader.
const startupTimeout = 30 * time.Second

// etcd locks with its own client's mutex. All workers share one client, which knows every member.
type etcd struct{ client *clientv3.Client }

// An etcdLocker has one lease for all its locks, so that a lock and its release are two writes.
type etcdLocker struct{ session *concurrency.Session }

func connectEtcd(addresses []string) (service, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: addresses, Logger: zap.NewNop()})
	return &etcd{client}, err
}

// leader waits until a member reports that it is the leader, and returns its address and version.
func (e *etcd) leader() (address, version string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), startupTimeout)
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		for _, address := range e.client.Endpoints() {
			if status, err := e.client.Status(ctx, address); err == nil && status.Leader == status.Header.MemberId {
				return address, status.Version, nil
			}
		}
	}
	return "", "", errors.New("etcd has no leader")
}

func (e *etcd) version() (string, error) {
	_, version, err := e.leader()
	return version, err
}

func (e *etcd) leaderPort() (string, error) {
	address, _, err := e.leader()
	_, port, _ := strings.Cut(address, ":")
	return port, err
}

// moveLeader makes the first member the leader, so that no result depends on the election.
func (e *etcd) moveLeader(members sites) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), startupTimeout)
	defer cancel()
	first, err := e.client.Status(ctx, e.client.Endpoints()[0])
	if err != nil {
		return "", err
	}
	address, _, err := e.leader()
	if err != nil {
		return "", err
	}
	leader := members[slices.Index(e.client.Endpoints(), address)].(*etcd)
	if _, err := leader.client.MoveLeader(ctx, first.Header.MemberId); err != nil {
		return "", err
	}
	return e.leaderPort()
}

func (e *etcd) newLocker() (locker, error) {
	session, err := concurrency.NewSession(e.client, concurrency.WithTTL(int(ttl.Seconds())))
	return etcdLocker{session}, err
}

func (l etcdLocker) lock(ctx context.Context, key string) (int64, func() error, error) {
	mutex := concurrency.NewMutex(l.session, key)
	if err := mutex.Lock(ctx); err != nil {
		return 0, nil, err
	}
	return mutex.Header().Revision, func() error { return mutex.Unlock(ctx) }, nil
}

func (l etcdLocker) tryLock(key string) (bool, error) {
	err := concurrency.NewMutex(l.session, key).TryLock(context.Background())
	if errors.Is(err, concurrency.ErrLocked) {
		return false, nil
	}
	return err == nil, err
}

func (l etcdLocker) close() { l.session.Close() }

// proxy locks with RLOCK, through go-redis. All workers share one client, whose pool has a connection for each.
type proxy struct {
	client *redis.Client
	fenced bool
}

func (p proxy) connect(addresses []string) (service, error) {
	p.client = redis.NewClient(&redis.Options{Addr: addresses[0], PoolSize: 1024, ReadTimeout: 2 * ttl})
	return p, nil
}

func (p proxy) version() (string, error) {
	return "unknown", p.client.Ping(context.Background()).Err()
}

func (p proxy) newLocker() (locker, error) { return p, nil }

func (p proxy) lock(ctx context.Context, key string) (int64, func() error, error) {
	command := []any{"RLOCK", key, ttl.Milliseconds(), "WAIT", ttl.Milliseconds()}
	if p.fenced {
		command = append(command, "FENCE")
	}
	grant, err := p.client.Do(ctx, command...).Slice()
	if err != nil {
		return 0, nil, err
	}
	unlock := func() error {
		released, err := p.client.Do(ctx, "RUNLOCK", key, grant[0]).Int()
		if err == nil && released != 1 {
			return fmt.Errorf("%s was not held", key)
		}
		return err
	}
	if !p.fenced {
		return 0, unlock, nil
	}
	return grant[2].(int64), unlock, nil
}

func (p proxy) tryLock(key string) (bool, error) {
	err := p.client.Do(context.Background(), "RLOCK", key, ttl.Milliseconds()).Err()
	if errors.Is(err, redis.Nil) {
		return false, nil
	}
	return err == nil, err
}

func (p proxy) close() {}
