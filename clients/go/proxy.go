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
	logInterval = 10 * time.Second
	// The minimum time between a line's trials. If the whole set is down, every connection is refused.
	trialPause = time.Second
	// While one connection of a line waits for its replies, the other sends the next batch. The second is opened
	// only once a reply is slow.
	connectionsPerLine = 2
	longestBatch       = 256
)

// A proxy has the connections to one address. docs/clients.md has the rule for their use.
type proxy struct {
	closed  context.Context
	options redis.Options
	// Replies come in order. So renewals do not queue behind new locks, nor behind the retries that may take long.
	taking, keeping, retrying *line
	spares                    *spares
	loggedAt                  atomic.Pointer[time.Time]
	// Why this address has failed, unless it has answered since.
	cause atomic.Pointer[error]
}

func newProxy(closed context.Context, options redis.Options) *proxy {
	options.Protocol = 2
	options.MaxRetries = -1
	options.DialerRetries = 1
	options.ReadTimeout = -1
	options.ContextTimeoutEnabled = true
	options.PoolSize, options.MinIdleConns = 1, 0
	// CLIENT SETINFO would be relayed, and locks must not depend on the upstream.
	options.DisableIdentity = true
	p := &proxy{closed: closed, options: options}
	p.spares = &spares{proxy: p}
	p.taking, p.keeping, p.retrying = newLine(p), newLine(p), newLine(p)
	return p
}

// report records and logs a failure, unless the request was at fault.
func (p *proxy) report(err error) {
	if !isTransient(err) && !isRefusal(err) {
		return
	}
	p.cause.Store(&err)

	message := "redlock: a request has failed, and is retried"
	if isRefusal(err) {
		message = "redlock: a proxy refuses the credentials of its address"
	}
	if isDue(&p.loggedAt, logInterval) {
		slog.Warn(message, "proxy", p.options.Addr, "error", err)
	}
}

func (p *proxy) checkCredentials() {
	own, err := p.open()
	if err == nil {
		own.close()
	} else if isRefusal(err) {
		p.report(err)
	}
}

// open returns a connection that has had a reply: a proxy that is full or frozen accepts connections too.
func (p *proxy) open() (*connection, error) {
	own := p.connection(p.promptOptions())
	// The proxy answers this itself, for any user that has logged in.
	_, _, err := own.sendAlone(context.Background(), timeout, []any{"INFO", "redlock"})
	return own, err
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
}

func (p *proxy) connection(options redis.Options) *connection {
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
	client.AddHook(skipHello{})
	return &connection{client, context.AfterFunc(p.closed, func() { _ = client.Close() }), p.closed}
}

func (c *connection) close() {
	c.stop()
	_ = c.client.Close()
}

// sendAlone sends one request. It closes the connection if that fails, or when ctx ends.
func (c *connection) sendAlone(ctx context.Context, limit time.Duration, words []any) (reply any, isOpen bool, err error) {
	stop := context.AfterFunc(ctx, c.close)
	request := newCall(context.Background(), limit, func() []any { return words })
	c.send([]*call{request})

	// A proxy that shuts down closes the connection after its error, and a request on that would be in doubt.
	isOpen = stop() && request.err == nil
	if !isOpen {
		c.close()
	}
	return request.reply, isOpen, request.err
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
	p.closeIdle()
	p.isRetired = true
}

func (p *pool) closeIdle() {
	for _, own := range p.idle {
		own.close()
	}
	p.idle = nil
}

// A line sends the requests of any number of goroutines in batches, over one or two connections. The requests for one
// key form a crowd.
//
// The address may be a balancer's, where a new connection reaches another proxy. So the connections to a proxy that
// drains are replaced. Those to a proxy that is cut off are replaced on trial: the first outcome in the new pool decides
// which of the two stays. If the whole set is down, the previous connections may be the only ones that can be had.
type line struct {
	proxy        *proxy
	mutex        sync.Mutex
	queue        []*call
	senders      int
	crowds       map[string]*crowd
	nextWidening time.Time
	pool         *pool
	// The pool to return to, during a trial.
	previous  *pool
	nextTrial time.Time
}

func newLine(p *proxy) *line { return &line{proxy: p, pool: &pool{}, crowds: map[string]*crowd{}} }

// send returns the reply. If ctx ends first, the request may still be sent.
func (l *line) send(ctx context.Context, c claim, limit time.Duration, words func() []any) (any, error) {
	if l.proxy.closed.Err() != nil {
		return nil, unsentError{redis.ErrClosed}
	}
	rivals, way := l.enter(ctx, c)
	if way.err != nil {
		return nil, way.err
	}
	if way.spare != nil {
		return l.proxy.spares.sendOn(ctx, way.spare, limit, words())
	}

	sent := time.Now()
	reply, err := l.sendShared(ctx, limit, words)

	l.mutex.Lock()
	defer l.mutex.Unlock()
	if err != nil && !isReply(err) && ctx.Err() == nil {
		rivals.fail(err)
	}
	rivals.leave(time.Since(sent))
	if rivals.inFlight == 0 {
		for _, key := range rivals.keys {
			delete(l.crowds, key)
		}
	}
	return reply, err
}

// enter waits until the request may be sent.
func (l *line) enter(ctx context.Context, c claim) (*crowd, route) {
	l.mutex.Lock()
	rivals := l.crowdFor(c)
	if rivals.holder == c.holder {
		rivals.inFlight++
		l.mutex.Unlock()
		return rivals, route{}
	}
	if spare := l.proxy.spares.lend(); spare != nil {
		l.mutex.Unlock()
		return rivals, route{spare: spare}
	}

	queued := rivals.join()
	l.mutex.Unlock()
	return rivals, queued.await(ctx)
}

// crowdFor needs the mutex.
func (l *line) crowdFor(c claim) *crowd {
	for _, key := range c.keys {
		if found := l.crowds[key]; found != nil {
			return found
		}
	}

	first := &crowd{claim: c, line: l}
	for _, key := range c.keys {
		l.crowds[key] = first
	}
	return first
}

func (l *line) sendShared(ctx context.Context, limit time.Duration, words func() []any) (any, error) {
	request := newCall(ctx, limit, words)
	l.mutex.Lock()
	l.queue = append(l.queue, request)
	l.startSender()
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

// startSender needs the mutex.
func (l *line) startSender() {
	if l.senders == 0 || l.senders < connectionsPerLine && len(l.pool.idle) > 0 {
		l.senders++
		go l.drain()
	}
}

// widen opens the second connection in the background, since the first is slow.
func (l *line) widen() {
	l.mutex.Lock()
	from := l.pool
	isNeeded := l.senders == 1 && len(from.idle) == 0 && time.Now().After(l.nextWidening)
	if isNeeded {
		l.nextWidening = time.Now().Add(openingPause)
	}
	l.mutex.Unlock()
	if !isNeeded {
		return
	}

	if own, err := l.proxy.open(); err == nil {
		l.mutex.Lock()
		defer l.mutex.Unlock()
		from.giveBack(own)
		l.startSender()
	}
}

func (l *line) drain() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for {
		l.queue = slices.DeleteFunc(l.queue, func(request *call) bool { return request.ctx.Err() != nil })
		// No request waits for a new connection while the other sender has one.
		if len(l.queue) == 0 || l.senders > 1 && len(l.pool.idle) == 0 {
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
		slow := time.AfterFunc(slowReply, l.widen)
		isOpen := own.send(batch)
		slow.Stop()
		l.mutex.Lock()
		if isOpen {
			from.giveBack(own)
		} else {
			// The other connection may lead to the same proxy.
			from.closeIdle()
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
