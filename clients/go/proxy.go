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
	// The minimum time between a line's trials. If the whole set is down, every connection is refused.
	trialPause = time.Second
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
	loggedAt, purgedAt        atomic.Pointer[time.Time]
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
	if isDue(&p.loggedAt, logInterval) {
		slog.Warn("redlock: a request has failed, and is retried", "proxy", p.options.Addr, "error", err)
	}
}

// purge closes the idle connections after a refusal, since they may lead to the same proxy.
func (p *proxy) purge() {
	if isDue(&p.purgedAt, trialPause) {
		p.closeIdle(0)
	}
}

// isDue reports true at most once in each interval.
func isDue(lastAt *atomic.Pointer[time.Time], interval time.Duration) bool {
	now, last := time.Now(), lastAt.Load()
	return (last == nil || now.Sub(*last) >= interval) && lastAt.CompareAndSwap(last, &now)
}

// promptOptions are for a connection that has a fallback, which must be used in time.
func (p *proxy) promptOptions() redis.Options {
	options := p.options
	options.DialTimeout = min(cmp.Or(options.DialTimeout, timeout), timeout)
	return options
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
	p.closeIdle(idleConnections)
}

func (p *proxy) closeIdle(keep int) {
	for len(p.idle) > keep {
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
	// The pool through which a line has sent it.
	pool *pool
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

// A pool has the connections of a line, which are replaced together. The line's mutex guards it.
type pool struct {
	idle      []*connection
	isRetired bool
}

func (p *pool) giveBack(own *connection) {
	if p.isRetired {
		own.close()
	} else {
		p.idle = append(p.idle, own)
	}
}

// retire closes the connections once their requests have their replies.
func (p *pool) retire() {
	for _, own := range p.idle {
		own.close()
	}
	p.idle, p.isRetired = nil, true
}

// A line sends the requests of any number of goroutines in batches, over a fixed number of connections.
//
// The proxy runs a connection's commands for one key in turn. So while another holder's command for one of its keys is
// in flight, a command bypasses the line on a connection of its own.
//
// The address may be a balancer's, where a new connection reaches another proxy. So the connections to a proxy that
// drains are replaced. Those to a proxy that is cut off are replaced on trial: the first outcome in the new pool decides
// which of the two stays. If the whole set is down, the previous connections may be the only ones that can be had.
type line struct {
	proxy       *proxy
	mutex       sync.Mutex
	queue       []*call
	senders     int
	holders     map[string]any
	bypasses    atomic.Int64
	pausedUntil time.Time
	pool        *pool
	// The pool to return to, during a trial.
	previous  *pool
	nextTrial time.Time
}

func newLine(p *proxy) *line { return &line{proxy: p, pool: &pool{}, holders: map[string]any{}} }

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
		l.note(request)
		return request.reply, request.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// note replaces the pool, if the outcome of a request calls for that.
func (l *line) note(request *call) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	lacksQuorum := isUnknown(request.reply) || request.err != nil && isCutOff(request.err)
	hasWorked := request.err == nil && !lacksQuorum
	switch {
	case request.pool != l.pool:
	case l.previous != nil && hasWorked:
		l.endTrial(l.pool, l.previous)
	case l.previous != nil:
		l.endTrial(l.previous, l.pool)
	case hasWorked:
	case isDraining(request.err):
		l.pool.retire()
		l.pool = &pool{}
	case lacksQuorum && time.Now().After(l.nextTrial):
		l.previous, l.pool = l.pool, &pool{}
	}
}

// endTrial needs the mutex.
func (l *line) endTrial(winner, loser *pool) {
	loser.retire()
	l.pool, l.previous = winner, nil
	l.nextTrial = time.Now().Add(trialPause)
}

func (l *line) bypass(ctx context.Context, c claim, limit time.Duration, words func() []any) (any, error) {
	own := l.proxy.borrow(l.proxy.promptOptions())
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
		if len(l.queue) == 0 || l.senders > 1 && len(l.pool.idle) == 0 && l.isPaused() {
			l.senders--
			return
		}
		count := min(len(l.queue), longestBatch)
		batch := l.queue[:count:count]
		l.queue = l.queue[count:]
		own, from := l.borrow(), l.pool
		for _, request := range batch {
			request.pool = from
		}
		l.mutex.Unlock()
		isOpen := own.send(batch)
		l.mutex.Lock()
		if isOpen {
			from.giveBack(own)
		}
	}
}

// borrow needs the mutex.
func (l *line) borrow() *connection {
	if last := len(l.pool.idle) - 1; last >= 0 {
		own := l.pool.idle[last]
		l.pool.idle = l.pool.idle[:last]
		return own
	}
	if l.previous != nil {
		return l.proxy.connection(l.proxy.promptOptions())
	}
	return l.proxy.connection(l.proxy.options)
}
