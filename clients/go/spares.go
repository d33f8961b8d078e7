package redlock

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	idleConnections = 4
	// Further idle connections are kept for this long, so that a busy key does not reconnect for each request.
	trimDelay  = time.Second
	maxOpening = 4
	maxLent    = 100
	// For how long no connection is opened in the background after one has failed to open.
	openingPause = 5 * time.Second
	// The same while a spare works.
	briefPause = 500 * time.Millisecond
	// The minimum time between purges. If the whole set is down, every connection is refused.
	purgePause = time.Second
)

// spares has the connections to one address that serve one request at a time: a wait, or a member of a slow crowd.
type spares struct {
	proxy *proxy

	// A line's mutex may be held when this one is taken.
	mutex  sync.Mutex
	idle   []*connection
	wanted []*turn
	// lent is the number of spares that crowds are using.
	opening, lent          int
	pausedUntil, nextPurge time.Time
	isTrimDue              bool
}

// sendWait sends a request with WAIT, which cannot do without a connection of its own. The end of ctx closes that,
// which cancels the wait at the proxy.
func (s *spares) sendWait(ctx context.Context, limit time.Duration, words []any) (any, error) {
	s.mutex.Lock()
	own := s.takeIdle()
	s.mutex.Unlock()
	if own == nil {
		own = s.proxy.connection(s.proxy.options)
	}

	reply, isOpen, err := own.sendAlone(ctx, limit, words)
	if isOpen {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.keep(own)
	}
	return reply, err
}

// lend returns a spare that is already open, or nil. The caller must pass it to sendOn.
func (s *spares) lend() *connection {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	own := s.takeIdle()
	if own != nil {
		s.lent++
	}
	return own
}

func (s *spares) sendOn(ctx context.Context, own *connection, limit time.Duration, words []any) (any, error) {
	reply, isOpen, err := own.sendAlone(ctx, limit, words)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.lent--
	if isOpen {
		s.keep(own)
	} else {
		s.serve()
	}
	return reply, err
}

// want gives each turn a spare, if its crowd is still slow by then.
func (s *spares) want(turns ...*turn) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.wanted = append(s.wanted, turns...)
	s.serve()
}

// purge closes the idle connections after a proxy has failed, since they may lead to it too.
func (s *spares) purge() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if time.Now().After(s.nextPurge) {
		s.nextPurge = time.Now().Add(purgePause)
		s.closeIdle(0)
	}
}

func (s *spares) openOne() {
	own, err := s.proxy.open()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.opening--
	if err == nil {
		s.keep(own)
	} else if s.lent == 0 && len(s.idle) == 0 {
		s.pausedUntil = time.Now().Add(openingPause)
	} else {
		s.pausedUntil = time.Now().Add(briefPause)
	}
}

func (s *spares) trim() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.isTrimDue = false
	s.closeIdle(idleConnections)
}

// The rest needs the mutex.

func (s *spares) serve() {
	for ; s.hasDemand() && len(s.idle) > 0; s.wanted = s.wanted[1:] {
		if s.wanted[0].end(route{spare: s.idle[0]}) {
			s.idle = s.idle[1:]
			s.lent++
		}
	}
	if time.Now().Before(s.pausedUntil) {
		return
	}

	// Few are opened until that works, since a lookup that hangs blocks a thread. One alone might reach a frozen proxy.
	for allowed := min(len(s.wanted), s.lent+2, maxOpening, maxLent-s.lent); s.opening < allowed; s.opening++ {
		go s.openOne()
	}
}

func (s *spares) hasDemand() bool {
	for ; len(s.wanted) > 0; s.wanted = s.wanted[1:] {
		if first := s.wanted[0]; first.crowd.isSlow.Load() && !first.isOver.Load() {
			return true
		}
	}
	return false
}

func (s *spares) takeIdle() *connection {
	if len(s.idle) == 0 {
		return nil
	}
	own := s.idle[0]
	s.idle = s.idle[1:]
	return own
}

func (s *spares) keep(own *connection) {
	s.idle = append(s.idle, own)
	s.serve()
	if len(s.idle) > idleConnections && !s.isTrimDue {
		s.isTrimDue = true
		time.AfterFunc(trimDelay, s.trim)
	}
}

func (s *spares) closeIdle(keep int) {
	surplus := max(len(s.idle)-keep, 0)
	for _, own := range s.idle[:surplus] {
		own.close()
	}
	s.idle = slices.Delete(s.idle, 0, surplus)
}
