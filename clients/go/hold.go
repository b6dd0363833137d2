package distrilock

import (
	"context"
	"sync"
)

// hold is a claim on a connection, with the locks that the program has of it. Only a shared one can
// have several. It is released with the last of them.
type hold struct {
	client     *Client
	connection *connection
	claim      *claim
	locks      []*Lock       // guarded by the connection
	stamping   chan struct{} // see stampSemaphore
	retiring   sync.Once
}

func (h *hold) add(l *Lock) { l.index, h.locks = len(h.locks), append(h.locks, l) }

func (h *hold) remove(l *Lock) {
	last := len(h.locks) - 1
	moved := h.locks[last]
	h.locks[l.index], moved.index = moved, l.index
	h.locks[last], h.locks = nil, h.locks[:last]
}

// stampSemaphore has room for one element: the daemon takes one request for a stamp at a time.
func (h *hold) stampSemaphore() chan struct{} {
	h.connection.with(func(*session) {
		if h.stamping == nil {
			h.stamping = make(chan struct{}, 1)
		}
	})
	return h.stamping
}

func (h *hold) cancelAll(cause error) {
	for _, lock := range h.locks {
		lock.cancel(cause)
	}
}

func (h *hold) valid() (valid bool) {
	h.connection.with(func(*session) { valid = h.claim.err() == nil })
	return valid
}

// join returns another lock of the hold, or nil if it is lost or released.
func (h *hold) join(parent context.Context) *Lock {
	lock, joined := new(Lock).attach(parent, h), false
	h.connection.with(func(*session) {
		if joined = h.claim.err() == nil; joined {
			h.add(lock)
		}
	})
	if !joined {
		lock.cancel(errReleased)
		lock.unlink()
		return nil
	}
	return lock
}

// drop begins the release of a lock. If others remain, the answer to a ping confirms that it was
// held until then: a loss would have come before it.
func (h *hold) drop(s *session, l *Lock) {
	if l.detached != nil {
		return
	}
	hasSeenStop := s.stop.isSeen()
	isComplete := h.claim.isKeptAtStop(s.now) && !l.mayBeAware.Load() && !hasSeenStop
	if len(h.locks) == 1 {
		if h.claim.state == holding {
			h.claim.isCutShort = hasSeenStop
		}
		h.claim.isComplete = h.claim.isComplete || isComplete
		s.release(h.claim)
		return
	}
	h.remove(l)
	l.detached, l.detachedLost = new(result), h.claim.lost
	l.cancel(errReleased)
	if l.detachedLost != nil && !isComplete {
		l.detached.settle(l.detachedLost)
		return
	}
	s.send(object{"op": "ping"}, func(reply *message, _ instant) {
		if reply == nil {
			s.loseUnconfirmed(h.claim)
		}
		l.detachedLost = h.claim.lost
		if isComplete && reply != nil {
			l.detachedLost = nil
		}
		l.detached.settle(l.detachedLost)
	})
}
