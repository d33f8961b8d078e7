package redlock

import (
	"context"
	"sync/atomic"
	"time"
)

// After this time, a reply is slow enough to be worth a further connection.
const slowReply = 50 * time.Millisecond

// A claim has the keys of a command, and its owner or token.
type claim struct {
	keys   []string
	holder any
}

// A crowd has the requests for one key that take turns on a line. The line's mutex guards it.
//
// The proxy runs a connection's commands for one key in turn, and a command that has been sent cannot move. So rivals
// queue here, where a spare connection can still take them. As in TCP's slow start, each fast reply admits two to the
// line. While replies are slow, it has one at a time.
type crowd struct {
	// That of the first request. Its holder's further requests do not queue.
	claim
	line     *line
	inFlight int
	isSlow   atomic.Bool
	queue    []*turn
	timer    *time.Timer
}

// A turn is a queued request. The crowd, the spares and the caller race to end it.
type turn struct {
	crowd  *crowd
	isOver atomic.Bool
	routes chan route
}

// A route is the line, unless it has a spare or an error.
type route struct {
	spare *connection
	err   error
}

// end reports whether this call has ended the turn.
func (t *turn) end(with route) bool {
	if t.isOver.Swap(true) {
		return false
	}
	t.routes <- with
	return true
}

// await must be called without the mutex.
func (t *turn) await(ctx context.Context) route {
	defer context.AfterFunc(ctx, func() { t.end(route{err: unsentError{context.Cause(ctx)}}) })()
	return <-t.routes
}

// join queues a request. It counts as in flight once it is admitted.
func (c *crowd) join() *turn {
	queued := &turn{crowd: c, routes: make(chan route, 1)}
	c.queue = append(c.queue, queued)
	if c.isSlow.Load() {
		c.line.proxy.spares.want(queued)
	}
	c.watch()
	return queued
}

// leave ends a request that was in flight for this long, and admits its successors.
func (c *crowd) leave(took time.Duration) {
	c.inFlight--
	if c.timer != nil {
		c.timer.Stop()
		c.timer = nil
	}

	if took < slowReply {
		c.isSlow.Store(false)
		c.admit(2)
	} else {
		c.admit(1 - c.inFlight)
		c.onSlow()
	}
	c.watch()
}

// fail fails the queued requests, which would otherwise each wait for a timeout of their own.
func (c *crowd) fail(err error) {
	for _, queued := range c.queue {
		queued.end(route{err: unsentError{bare(err)}})
	}
	c.queue = nil
}

func (c *crowd) admit(count int) {
	for ; count > 0 && len(c.queue) > 0; c.queue = c.queue[1:] {
		if c.queue[0].end(route{}) {
			c.inFlight++
			count--
		}
	}
}

func (c *crowd) watch() {
	if len(c.queue) == 0 || c.isSlow.Load() || c.timer != nil {
		return
	}
	c.timer = time.AfterFunc(slowReply, func() {
		c.line.mutex.Lock()
		defer c.line.mutex.Unlock()
		c.onSlow()
	})
}

func (c *crowd) onSlow() {
	if !c.isSlow.Swap(true) {
		c.line.proxy.spares.want(c.queue...)
	}
}
