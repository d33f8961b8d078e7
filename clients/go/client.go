// Package redlock has self-renewing locks and leader election on redlock-proxy.
//
// Failed requests are retried, and logged to the default logger of [log/slog].
package redlock

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// Version is the release of redlock-proxy to which this package belongs.
const Version = "0.11.0"

const (
	// After this time, a proxy counts as silent.
	timeout    = 2 * time.Second
	retryDelay = 100 * time.Millisecond
)

// A Client uses the proxies of one set. It is safe for concurrent use.
type Client struct {
	proxies []*proxy
	// The index of the proxy that has answered last.
	current atomic.Int64
	checked sync.Once
	// closing ends the waits, and closed the connections.
	closing, closed          context.Context
	endWaits, endConnections context.CancelCauseFunc

	mutex sync.Mutex
	// Close waits for these: each channel is closed when its goroutine has ended.
	cleanups map[chan struct{}]bool
}

// New returns a client for the proxies with these addresses, as in REDLOCK_PROXY_URL, or go-redis URLs.
func New(urls ...string) (*Client, error) {
	var all []*redis.Options
	for _, url := range urls {
		options, err := parseAddress(url)
		if err != nil {
			return nil, err
		}
		if options.DB != 0 {
			return nil, errDatabase
		}
		all = append(all, options)
	}
	return NewWithOptions(all...), nil
}

// NewWithOptions is like [New], but overrides the options for retries, timeouts and the pool's size. Without any, it
// uses a proxy on this host. It panics if the options name a database, since all databases share the same locks.
func NewWithOptions(proxies ...*redis.Options) *Client {
	if len(proxies) == 0 {
		proxies = []*redis.Options{{Addr: "127.0.0.1:6379"}}
	}
	c := &Client{cleanups: map[chan struct{}]bool{}}
	c.closing, c.endWaits = context.WithCancelCause(context.Background())
	c.closed, c.endConnections = context.WithCancelCause(context.Background())
	for _, options := range proxies {
		if options.DB != 0 {
			panic(errDatabase)
		}
		c.proxies = append(c.proxies, newProxy(c.closed, *options))
	}
	return c
}

// Close ends all waits, gives the releases in flight two seconds, and closes the connections. Locks that are still held
// expire.
func (c *Client) Close() error {
	c.endWaits(redis.ErrClosed)
	defer c.endConnections(redis.ErrClosed)
	limit, cancel := context.WithTimeout(c.closed, timeout)
	defer cancel()
	for limit.Err() == nil {
		var pending chan struct{}
		c.mutex.Lock()
		for pending = range c.cleanups {
			break
		}
		c.mutex.Unlock()
		if pending == nil {
			break
		}
		select {
		case <-pending:
		case <-limit.Done():
		}
	}
	return nil
}

// background runs work, for which Close waits. The channel is closed when it has ended.
func (c *Client) background(work func()) <-chan struct{} {
	done := make(chan struct{})
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.cleanups[done] = true
	go func() {
		work()
		c.mutex.Lock()
		defer c.mutex.Unlock()
		delete(c.cleanups, done)
		close(done)
	}()
	return done
}

func (c *Client) at(index int) *proxy { return c.proxies[index%len(c.proxies)] }

// note records the outcome of a request to one proxy.
func (c *Client) note(index int, err error) {
	c.checked.Do(c.checkCredentials)
	p := c.at(index)
	if err == nil {
		p.cause.Store(nil)
		c.current.Store(int64(index % len(c.proxies)))
		return
	}

	p.report(err)
	// While no connection can be opened, the spares are all the more useful.
	if isProxyFailure(err) && !errors.As(err, &unsentError{}) {
		p.spares.purge()
	}
}

// checkCredentials reports an address that lacks its password, which otherwise only a failover would reveal.
func (c *Client) checkCredentials() {
	if len(c.proxies) > 1 {
		for _, p := range c.proxies {
			go p.checkCredentials()
		}
	}
}

// explain returns err for the caller. If several addresses have failed, it is wrapped to name the cause of each.
func (c *Client) explain(err error) error {
	if err == nil || !isTransient(err) && !isRefusal(err) {
		return bare(err)
	}

	var causes []string
	for _, p := range c.proxies {
		if cause := p.cause.Load(); cause != nil {
			causes = append(causes, fmt.Sprintf("%s: %v", p.options.Addr, *cause))
		}
	}
	if len(causes) < 2 {
		return bare(err)
	}
	return fmt.Errorf("%w (%s)", bare(err), strings.Join(causes, "; "))
}

// passOver starts further requests at the next proxy, since a short wait may end before it has tried them all.
func (c *Client) passOver(index int) {
	c.current.CompareAndSwap(int64(index), int64((index+1)%len(c.proxies)))
}

// ask tries each proxy, and the first again, in case its connection was stale. isInDoubt reports that a request
// has failed which may have had its effect.
func (c *Client) ask(ctx context.Context, claim claim, words ...any) (reply any, isInDoubt bool, err error) {
	first := int(c.current.Load())
	for index := first; ; index++ {
		reply, err = c.at(index).keeping.send(ctx, claim, timeout, func() []any { return words })
		isInDoubt = isInDoubt || err != nil && !errors.As(err, &unsentError{})
		if ctx.Err() != nil && err != nil {
			return nil, isInDoubt, err
		}
		c.note(index, err)
		if isUnknown(reply) {
			c.passOver(index % len(c.proxies))
		}
		if err == nil || !isTransient(err) || index == first+len(c.proxies) {
			return reply, isInDoubt, c.explain(err)
		}
	}
}

// backoff returns a factor for delays and timeouts. Without it, reconnects would keep a slow proxy too busy.
func (c *Client) backoff(failures int) time.Duration { return 1 << min(failures/len(c.proxies), 3) }

// pause reports whether the delay before a retry has passed before ctx ended.
func (c *Client) pause(ctx context.Context, failures int) bool {
	return sleep(ctx, (retryDelay+rand.N(retryDelay))*c.backoff(failures))
}

// isTransient reports whether a retry may succeed.
func isTransient(err error) bool {
	for _, sign := range []string{"NOQUORUM", "UPSTREAMDOWN", "shutting down", "max number"} {
		if strings.Contains(err.Error(), sign) {
			return true
		}
	}
	return !isReply(err) && !errors.Is(err, redis.ErrClosed)
}

func isDraining(err error) bool {
	return isReply(err) && strings.Contains(err.Error(), "shutting down")
}

// isProxyFailure reports whether the cause may be one proxy, rather than the request or the set.
func isProxyFailure(err error) bool { return !isReply(err) || isDraining(err) || isCutOff(err) }

var refusals = regexp.MustCompile(`^(NOAUTH|WRONGPASS|ERR AUTH)`)

// isRefusal reports whether the proxy refuses the credentials.
func isRefusal(err error) bool {
	var reply redis.Error
	return errors.As(err, &reply) && refusals.MatchString(reply.Error())
}

var tooFewAnswers = regexp.MustCompile(`^NOQUORUM \d`)

// isCutOff reports whether too few primaries have answered the proxy. A set that is busy or new is so for every proxy.
func isCutOff(err error) bool { return isReply(err) && tooFewAnswers.MatchString(err.Error()) }

// isUnknown reports whether RINSPECT has found no quorum, which it reports without an error.
func isUnknown(reply any) bool {
	fields, _ := reply.([]any)
	return len(fields) >= 2 && fields[0] == "state" && fields[1] == "unknown"
}

func isReply(err error) bool {
	var reply redis.Error
	return errors.As(err, &reply)
}

// sleep reports whether the time has passed before ctx ended.
func sleep(ctx context.Context, length time.Duration) bool {
	select {
	case <-time.After(length):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}
