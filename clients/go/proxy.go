package redlock

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	logInterval     = 10 * time.Second
	idleConnections = 4
	// Further idle connections are kept for this long, so that a busy key does not reconnect for each request.
	trimDelay   = time.Second
	maxBypasses = 100
	// For how long a line is not bypassed after a bypass has failed to connect.
	bypassPause = 5 * time.Second
	// While one connection of a line waits for its replies, the other sends the next batch.
	connectionsPerLine = 2
	longestBatch       = 256
)

// A proxy has the connections to one address. Only a contended request has one to itself.
type proxy struct {
	closed  context.Context
	options redis.Options
	// Replies come in order. So renewals do not queue behind new locks, nor behind the retries that may take long.
	taking, keeping, retrying *line
	idle                      chan *connection
	isTrimDue                 atomic.Bool
	loggedAt                  atomic.Pointer[time.Time]
}

func newProxy(closed context.Context, options redis.Options) *proxy {
	options.Protocol = 2
	options.MaxRetries = -1
	options.DialerRetries = 1
	options.ReadTimeout = -1
	options.ContextTimeoutEnabled = true
	options.PoolSize, options.MinIdleConns = 1, 0
	p := &proxy{closed: closed, options: options, idle: make(chan *connection, maxBypasses)}
	p.taking, p.keeping, p.retrying = newLine(p), newLine(p), newLine(p)
	return p
}

func (p *proxy) report(err error) {
	now, last := time.Now(), p.loggedAt.Load()
	if (last == nil || now.Sub(*last) >= logInterval) && p.loggedAt.CompareAndSwap(last, &now) {
		slog.Warn("redlock: a request has failed, and is retried", "proxy", p.options.Addr, "error", err)
	}
}

// sendAlone sends a request on a connection of its own. The end of ctx closes that, which cancels a wait at the proxy.
func (p *proxy) sendAlone(ctx context.Context, limit time.Duration, words []any) (any, error) {
	return p.sendOn(ctx, p.borrow(p.options), limit, words)
}

func (p *proxy) borrow(options redis.Options) *connection {
	select {
	case own := <-p.idle:
		return own
	default:
		return p.connection(options)
	}
}

func (p *proxy) sendOn(ctx context.Context, own *connection, limit time.Duration, words []any) (any, error) {
	stop := context.AfterFunc(ctx, own.close)
	request := newCall(context.Background(), limit, func() []any { return words })
	// A proxy that shuts down closes the connection after its error, and a request on that would be in doubt.
	if own.send([]*call{request}); stop() && request.err == nil {
		select {
		case p.idle <- own:
			if len(p.idle) > idleConnections && !p.isTrimDue.Swap(true) {
				time.AfterFunc(trimDelay, p.trim)
			}
			return request.reply, nil
		default:
		}
	}
	own.close()
	return request.reply, request.err
}

func (p *proxy) trim() {
	p.isTrimDue.Store(false)
	for len(p.idle) > idleConnections {
		select {
		case surplus := <-p.idle:
			surplus.close()
		default:
		}
	}
}

// An unsentError means that the proxy could not be reached, so the request has had no effect.
type unsentError struct{ error }

func (e unsentError) Unwrap() error { return e.error }

// bare removes that mark from an error for the caller, who may compare it or assert its type.
func bare(err error) error {
	if unsent, ok := err.(unsentError); ok {
		return unsent.error
	}
	return err
}

// A connection is a client of go-redis whose pool has one. Closing that client is the only way to interrupt a read.
type connection struct {
	client *redis.Client
	stop   func() bool
	closed context.Context
	// No command is written to a socket before its handshake has ended.
	hasHandshake *atomic.Bool
}

func (p *proxy) connection(options redis.Options) *connection {
	hasHandshake, onConnect := new(atomic.Bool), options.OnConnect
	options.OnConnect = func(ctx context.Context, conn *redis.Conn) (err error) {
		if onConnect != nil {
			err = onConnect(ctx, conn)
		}
		hasHandshake.Store(err == nil)
		return err
	}
	dial := options.Dialer
	if dial == nil {
		dial = (&net.Dialer{}).DialContext
		if options.TLSConfig != nil {
			dial = (&tls.Dialer{Config: options.TLSConfig}).DialContext
		}
	}
	options.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
		socket, err := dial(ctx, network, address)
		if err != nil {
			return nil, unsentError{err}
		}
		return socket, nil
	}
	client := redis.NewClient(&options)
	return &connection{client, context.AfterFunc(p.closed, func() { _ = client.Close() }), p.closed, hasHandshake}
}

func (c *connection) close() {
	c.stop()
	_ = c.client.Close()
}

// send completes the calls. It reports whether the connection is still open.
func (c *connection) send(calls []*call) bool {
	var limit time.Duration
	pipeline, commands := c.client.Pipeline(), make([]*redis.Cmd, len(calls))
	for index, call := range calls {
		limit = max(limit, call.limit)
		commands[index] = pipeline.Do(c.closed, call.words()...)
	}
	ctx, cancel := context.WithTimeout(c.closed, limit)
	defer cancel()
	_, failure := pipeline.Exec(ctx)
	isOpen := true
	for index, call := range calls {
		switch call.reply, call.err = commands[index].Result(); {
		case errors.Is(call.err, redis.Nil):
			call.err = nil
		case call.reply == nil && call.err == nil:
			call.err = failure
		case call.err != nil && !isReply(call.err) && c.closed.Err() != nil:
			call.err = redis.ErrClosed
		}
		if call.err != nil {
			call.reply = nil
		}
		isOpen = isOpen && (call.err == nil || isReply(call.err))
		close(call.done)
	}
	if !isOpen {
		c.close()
	}
	return isOpen
}

type call struct {
	ctx   context.Context
	limit time.Duration
	// It is called when the command is sent.
	words func() []any
	done  chan struct{}
	// A null reply is nil, without an error.
	reply any
	err   error
}

func newCall(ctx context.Context, limit time.Duration, words func() []any) *call {
	return &call{ctx: ctx, limit: limit, words: words, done: make(chan struct{})}
}

// A claim has the keys of a command, and its owner or token.
type claim struct {
	keys   []string
	holder any
}

// A line sends the requests of any number of goroutines in batches, over a fixed number of connections.
//
// The proxy runs a connection's commands for one key in turn. So while another holder's command for one of its keys is
// in flight, a command bypasses the line on a connection of its own.
type line struct {
	proxy       *proxy
	mutex       sync.Mutex
	queue       []*call
	senders     int
	idle        []*connection
	holders     map[string]any
	bypasses    atomic.Int64
	pausedUntil time.Time
}

func newLine(p *proxy) *line { return &line{proxy: p, holders: map[string]any{}} }

// send returns the reply. If ctx ends first, the request may still be sent.
func (l *line) send(ctx context.Context, c claim, limit time.Duration, words func() []any) (any, error) {
	if l.proxy.closed.Err() != nil {
		return nil, unsentError{redis.ErrClosed}
	}
	l.mutex.Lock()
	if l.hasRival(c) && l.bypasses.Load() < maxBypasses && !l.isPaused() {
		l.bypasses.Add(1)
		defer l.bypasses.Add(-1)
		l.mutex.Unlock()
		return l.bypass(ctx, c, limit, words)
	}

	for _, key := range c.keys {
		l.holders[key] = c.holder
	}
	defer l.forget(c)
	request := newCall(ctx, limit, words)
	l.queue = append(l.queue, request)
	if l.senders < connectionsPerLine {
		l.senders++
		go l.drain()
	}
	l.mutex.Unlock()
	select {
	case <-request.done:
		return request.reply, request.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (l *line) bypass(ctx context.Context, c claim, limit time.Duration, words func() []any) (any, error) {
	options := l.proxy.options
	options.DialTimeout = min(cmp.Or(options.DialTimeout, timeout), timeout)
	own := l.proxy.borrow(options)
	reply, err := l.proxy.sendOn(ctx, own, limit, words())
	if err == nil || ctx.Err() != nil || own.hasHandshake.Load() && !errors.As(err, &unsentError{}) {
		return reply, err
	}

	// The shared connection may still work, as while the name server is down.
	l.mutex.Lock()
	l.pausedUntil = time.Now().Add(bypassPause)
	l.mutex.Unlock()
	return l.send(ctx, c, limit, words)
}

// isPaused needs the mutex.
func (l *line) isPaused() bool { return time.Now().Before(l.pausedUntil) }

// hasRival needs the mutex.
func (l *line) hasRival(c claim) bool {
	return slices.ContainsFunc(c.keys, func(key string) bool {
		holder, isInFlight := l.holders[key]
		return isInFlight && holder != c.holder
	})
}

func (l *line) forget(c claim) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for _, key := range c.keys {
		if l.holders[key] == c.holder {
			delete(l.holders, key)
		}
	}
}

func (l *line) drain() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for {
		l.queue = slices.DeleteFunc(l.queue, func(request *call) bool { return request.ctx.Err() != nil })
		// A further connection would fail as the bypass did, so the queue is left to the other sender.
		if len(l.queue) == 0 || l.senders > 1 && len(l.idle) == 0 && l.isPaused() {
			l.senders--
			return
		}
		count := min(len(l.queue), longestBatch)
		batch := l.queue[:count:count]
		l.queue = l.queue[count:]
		if len(l.idle) == 0 {
			l.idle = append(l.idle, l.proxy.connection(l.proxy.options))
		}
		own := l.idle[len(l.idle)-1]
		l.idle = l.idle[:len(l.idle)-1]
		l.mutex.Unlock()
		isOpen := own.send(batch)
		l.mutex.Lock()
		if isOpen {
			l.idle = append(l.idle, own)
		}
	}
}
