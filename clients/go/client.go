// Package redlock has self-renewing locks and leader election on redlock-proxy.
package redlock

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// After this time, a proxy counts as silent.
	timeout     = 2 * time.Second
	retryDelay  = 100 * time.Millisecond
	longestWait = 10 * time.Second
	// A proxy's default limit. Connections are opened as needed.
	poolSize = 10_000
)

// A Client uses the proxies of one set. It is safe for concurrent use.
type Client struct {
	// Waiters have their own pools, so that no renewal waits for a connection.
	waiting, holding []*redis.Client
	current          atomic.Int64
}

// New returns a client for the proxies with these go-redis URLs.
func New(urls ...string) (*Client, error) {
	var all []*redis.Options
	for _, url := range urls {
		options, err := redis.ParseURL(url)
		if err != nil {
			return nil, err
		}
		all = append(all, options)
	}
	return NewWithOptions(all...), nil
}

// NewWithOptions is like [New], but overrides the options for retries, timeouts and the pool's size. Without any, it
// uses a proxy on this host.
func NewWithOptions(proxies ...*redis.Options) *Client {
	if len(proxies) == 0 {
		proxies = []*redis.Options{{Addr: "127.0.0.1:6379"}}
	}
	client := &Client{}
	for _, given := range proxies {
		for _, pools := range []*[]*redis.Client{&client.waiting, &client.holding} {
			options := *given
			options.Protocol = 2
			options.MaxRetries = -1
			options.DialerRetries = 1
			options.ReadTimeout = -1
			options.ContextTimeoutEnabled = true
			options.PoolSize = poolSize
			*pools = append(*pools, redis.NewClient(&options))
		}
	}
	return client
}

// Close closes the connections, and ends all waits. Locks that are still held expire.
func (c *Client) Close() (err error) {
	for index := range c.holding {
		err = errors.Join(err, c.waiting[index].Close(), c.holding[index].Close())
	}
	return err
}

// send sends a command to one proxy. A null reply is nil, without an error.
func (c *Client) send(pools []*redis.Client, index int, limit time.Duration, words ...any) (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	reply, err := pools[index%len(pools)].Do(ctx, words...).Result()
	if err != nil && !errors.Is(err, redis.Nil) {
		return nil, err
	}
	c.current.Store(int64(index % len(pools)))
	return reply, nil
}

// ask tries each proxy, and the first again, in case its connection was stale.
func (c *Client) ask(words ...any) (any, error) {
	first := int(c.current.Load())
	for failures := 0; ; failures++ {
		reply, err := c.send(c.holding, first+failures, timeout, words...)
		if err == nil || !isTransient(err) || failures == len(c.holding) {
			return reply, err
		}
	}
}

// isTransient reports whether a retry may succeed.
func isTransient(err error) bool {
	for _, sign := range []string{"NOQUORUM", "UPSTREAMDOWN", "shutting down", "max number"} {
		if strings.Contains(err.Error(), sign) {
			return true
		}
	}
	var reply redis.Error
	return !errors.As(err, &reply) && !errors.Is(err, redis.ErrClosed)
}

// sleep reports whether the time has passed before ctx ended.
func sleep(ctx context.Context, length time.Duration) bool {
	select {
	case <-time.After(length):
		return true
	case <-ctx.Done():
		return false
	}
}
