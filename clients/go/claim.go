package distrilock

import (
	"errors"
	"fmt"
)

// claimState is how far an acquire has come. Every state can lead to releasing.
//
//	queued -> asking -> (proving ->) holding -> releasing
type claimState int

const (
	queued    claimState = iota // the release of one of its names is not confirmed yet
	asking                      // the request is sent
	proving                     // granted after a wait, and a ping renews valid_ms
	holding                     // handed to the program
	releasing                   // the program does not want it any more
)

// Daemons up to 0.7 send these two texts without the flags "released" and "stop".
const (
	// stopsMessage confirms a release at a daemon that stops, although the reply is "lost".
	stopsMessage = "the daemon stops"
	// byDaemon is the member "by" of the revocation that such a daemon sends.
	byDaemon = "the daemon"
)

// claim is an acquire, from its request to its release.
type claim struct {
	params   *acquireParams
	state    claimState
	request  uint64
	grants   []grant
	proven   instant            // until then, the storage certainly keeps the locks
	suspects map[string]instant // the same for names that the daemon doubts
	lost     error              // the first reason is kept
	cancel   func(cause error)  // of the lock's context

	isOfDo     bool // it is held for the work of Do, whose calls have its context
	isComplete bool // it is released in time at a stop, of which its work knows nothing
	isCutShort bool // it is released when the program has learnt of the daemon's stop

	acquired, released result

	firstGrant [1]grant // Room for one saves an allocation.
}

func (c *claim) until() instant {
	until := c.proven
	for _, suspect := range c.suspects {
		until = minOf(until, suspect)
	}
	return until
}

// isKeptAtStop reports whether its only loss is that the daemon stops, and waits for its release.
func (c *claim) isKeptAtStop(now instant) bool {
	lost, isLost := c.lost.(*LostError)
	return isLost && lost.isStop() && now < c.until()
}

// isStop reports whether the cause of a loss is that the daemon stops in order. In a
// replacement, By is whatever the newer client calls itself.
func (e *LostError) isStop() bool { return e.stop && !e.Replaced }

// err returns why the program cannot rely on a claim that it was handed.
func (c *claim) err() error {
	if c.lost == nil && c.state != holding {
		return errReleased
	}
	return c.lost
}

func (s *session) lose(c *claim, why LostError) {
	if c.lost != nil {
		return
	}
	if why.Server = s.server; why.Lock == "" {
		why.Lock = c.params.names[0]
	}
	c.lost = &why
	c.cancel(c.lost)
	if s.held[c] {
		s.startStopTime(c)
	}
}

// loseIfGone treats a refusal that denies the lock as its loss.
func (s *session) loseIfGone(c *claim, err error) {
	var refused *RefusedError
	if errors.As(err, &refused) && (refused.Is(ErrLost) || refused.Is(ErrNotHeld)) {
		s.lose(c, LostError{Lock: refused.Lock, Reason: refused.Message})
	}
}

// loseUnconfirmed marks a claim as lost because its release got no reply. The end of the session
// may be old news, and somebody else may have had the lock since.
func (s *session) loseUnconfirmed(c *claim) {
	if s.state.revoked != nil {
		why := *s.state.revoked
		why.TimeLeft = 0
		s.lose(c, why)
	}
	s.lose(c, LostError{Reason: fmt.Sprintf("its release was not confirmed: %v", s.unusable()), cause: s.unusable()})
}

func (s *session) acquire(a *acquireParams, cancel func(error)) *claim {
	c := &claim{params: a, cancel: cancel, proven: never}
	s.start(c)
	return c
}

// cannotAcquire returns why the session takes no more locks.
func (s *session) cannotAcquire() error {
	switch {
	case s.unusable() != nil:
		return s.unusable()
	case s.state.revoked != nil:
		err := failf(ErrRevoked, "%s: the connection is %s; connect again", s.server, s.state.revoked.Reason)
		err.causes = append(err.causes, s.state.revoked)
		return err
	}
	return nil
}

func (s *session) start(c *claim) {
	err, free := s.cannotAcquire(), true
	if err == nil {
		err = s.timing.tooSlow
	}
	for _, name := range c.params.names {
		other := s.names[name]
		free = free && other == nil
		if err == nil && other != nil && other.state != releasing {
			err = failf(ErrAlreadyHeld, "this connection holds the lock %s already, or is acquiring it", name)
		}
	}
	switch {
	case err != nil:
		c.acquired.settle(err)
	case !free:
		s.queued = append(s.queued, c)
	default:
		c.state = asking
		for _, name := range c.params.names {
			s.names[name] = c
		}
		c.request = s.sendAcquire(c)
	}
}

func (s *session) sendAcquire(c *claim) uint64 {
	request := object{}
	c.params.describe(request, s.timing.stopWithin)
	return s.send(request, func(reply *message, validUntil instant) { s.decided(c, reply, validUntil) })
}

func (s *session) startQueued() {
	waiting := s.queued
	s.queued = nil
	for _, c := range waiting {
		if c.state == queued {
			s.start(c)
		}
	}
}

func (s *session) free(names ...string) {
	for _, name := range names {
		delete(s.names, name)
	}
	s.startQueued()
}

func (s *session) decided(c *claim, reply *message, validUntil instant) {
	err := s.unusable() // After bye, the daemon releases what it has granted.
	if err == nil {
		err = s.outcome(reply)
	}
	if err == nil {
		if c.grants = c.params.granted(reply, c.firstGrant[:0]); reply.err != nil {
			s.end(reply.err, 0)
			err = s.unusable()
		}
	}
	switch {
	case err != nil:
		if refused, ok := err.(*RefusedError); ok {
			err = c.params.explain(refused, reply)
		}
		c.state = releasing
		c.acquired.settle(err)
		s.free(c.params.names...)
	case c.state == releasing:
		s.sendRelease(c)
	case c.params.waits() && validUntil != never:
		// valid_ms counts from a request that may have been sent long ago.
		c.state, s.held[c] = proving, true
		s.ping(func() { s.deliver(c, validUntil) })
	default:
		c.state, s.held[c] = proving, true
		s.deliver(c, validUntil)
	}
}

func (s *session) deliver(c *claim, validUntil instant) {
	if c.state != proving {
		return
	}
	if c.state = holding; c.proven == never {
		c.proven = validUntil
	}
	s.expire(c)
	s.schedulePing()
	c.acquired.settle(c.lost)
	if c.lost != nil {
		s.release(c)
	}
}

// release gives a claim up in whatever state. A grant that is on its way is released on arrival.
func (s *session) release(c *claim) {
	before := c.state
	c.state = releasing
	c.cancel(errReleased)
	switch before {
	case asking:
		if c.params.waits() {
			s.send(object{"op": "cancel", "request": c.request}, func(*message, instant) {})
		}
	case proving, holding:
		s.sendRelease(c)
		delete(s.held, c)
		if c.lost != nil && !errors.Is(c.lost, ErrRevoked) {
			c.released.settle(c.lost) // The storage may be silent, and no answer would change this.
		}
	}
}

// keptNames returns the names of a claim that the daemon may still keep.
func (s *session) keptNames(c *claim) (names []string) {
	if all := c.params.names; len(all) == 1 && s.names[all[0]] == c {
		return all
	}
	for _, name := range c.params.names {
		if s.names[name] == c {
			names = append(names, name)
		}
	}
	return names
}

func (s *session) sendRelease(c *claim) {
	names := s.keptNames(c)
	answered := func(reply *message, _ instant) {
		if reply == nil {
			s.loseUnconfirmed(c)
		}
		// Another connection may have heard of the stop first, and the release crossed ours.
		if c.isCutShort && s.state.revoked != nil && s.state.revoked.isStop() {
			s.lose(c, *s.state.revoked)
		}
		if c.isComplete && reply != nil && (reply.ok() || reply.flag("released", reply.text("message") == stopsMessage)) {
			c.released.settle(nil)
			s.free(names...)
			return
		}
		if reply == nil || reply.ok() {
			c.released.settle(c.lost)
			s.free(names...)
			return
		}
		err := s.outcome(reply)
		if s.loseIfGone(c, err); c.lost != nil {
			err = c.lost
		}
		c.released.settle(err)
		if len(names) == 1 {
			s.free(names...)
			return
		}
		// One of them was lost meanwhile, so the daemon has released none.
		for _, name := range names {
			name := name
			s.send(object{"op": "release", "lock": name}, func(*message, instant) { s.free(name) })
		}
	}
	switch len(names) {
	case 0:
		c.released.settle(c.lost)
	case 1:
		s.send(object{"op": "release", "lock": names[0]}, answered)
	default:
		s.send(object{"op": "release", "locks": names}, answered)
	}
}
