package distrilock

import (
	"fmt"
	"time"
)

// session is what a client knows of one connection: what it has asked, what it holds, and until
// when. It has no socket, clock or mutex: advance sets the time, and requests go into the outbox.
// This file has messages and deadlines; lifecycle.go has its states, and claim.go those of a lock.
type session struct {
	server   string
	timing   timing
	now      instant
	state    lifecycle
	requests requests

	names   map[string]*claim // names that the daemon may be keeping for this session
	queued  []*claim
	held    map[*claim]bool // granted and not released, even if lost
	watcher *watcher

	stopping []stoppingClaim // in the order in which their stop times end

	deadline  instant // counts from when the last answered request was sent
	earliest  instant // no lock expires by its storage before this
	pings     pingSchedule
	lastPause processPause

	agreed bool // the daemon has said so of the times, and so is one that reports a limit on sessions

	stop stopNotice // also used without the connection's mutex
}

// pingSchedule allows one heartbeat at a time.
type pingSchedule struct {
	due          instant
	isUnanswered bool
}

func (p pingSchedule) next() instant {
	if p.isUnanswered {
		return never
	}
	return p.due
}

// processPause is a time during which the process did not run.
type processPause struct{ began, ended instant }

// shorten deducts the pause from the time in an event that may have lain unread during it.
func (p processPause) shorten(left time.Duration, now instant) time.Duration {
	if now-p.ended < pauseMin {
		return maxOf(left-(p.ended-p.began), 0)
	}
	return left
}

func newSession(server string, t timing) *session {
	return &session{
		server: server, timing: t, requests: newRequests(), earliest: never,
		names: map[string]*claim{}, held: map[*claim]bool{},
	}
}

// busy reports whether the session holds, awaits or watches anything. An idle session needs no
// heartbeats.
func (s *session) busy() bool {
	return !s.state.hasEnded() && (len(s.requests.pending) > 0 || len(s.held) > 0 || s.watcher != nil)
}

// announce tells the daemon how long the work may go on after the connection has broken. With an
// address, this promises that the connection stays open meanwhile: see over.
func (s *session) announce(address string) {
	request := object{
		"op":         "timing",
		"silence_ms": toMS(minOf(s.timing.silenceMax, announcedMax)),
		"stop_ms":    toMS(minOf(s.timing.stopWithin, announcedMax)),
	}
	if address != "" {
		request["address"] = address
	}
	s.send(request, func(reply *message, _ instant) { s.agreed = reply != nil && member[bool](reply, "agreed") })
}

// advance expires the session and its locks if their deadlines have passed. It precedes every other
// call, so that a late reply cannot revive them.
func (s *session) advance(now instant) {
	s.now = now
	if s.busy() && now >= s.deadline {
		silence := s.timing.silenceMax.Round(time.Millisecond)
		s.end(fmt.Errorf("the daemon answered nothing for %v", silence), s.timeLeft(s.deadline))
	}
	if now >= s.earliest {
		s.expireAll()
	}
}

// timeLeft is less than the time to stop if the process was paused beyond the deadline.
func (s *session) timeLeft(deadline instant) time.Duration {
	return maxOf(deadline+s.timing.stopWithin-s.now, 0)
}

func (s *session) expireAll() {
	s.earliest = never
	for c := range s.held {
		s.expire(c)
	}
}

// expire checks the deadline of a claim.
func (s *session) expire(c *claim) {
	if until := c.until(); s.now >= until {
		s.lose(c, LostError{Reason: "the storage did not confirm it in time", TimeLeft: s.timeLeft(until)})
	} else if c.lost == nil {
		s.earliest = minOf(s.earliest, until)
	}
}

// tick sends the heartbeat that is due.
func (s *session) tick() {
	if s.busy() && s.now >= s.pings.next() {
		s.heartbeat()
	}
}

// heartbeat sends a ping, unless the last one is unanswered.
func (s *session) heartbeat() {
	if s.state.phase == phaseOpen && !s.pings.isUnanswered {
		s.pings = pingSchedule{due: s.now + s.timing.heartbeat, isUnanswered: true}
		s.ping(func() { s.pings.isUnanswered = false })
	}
}

func (s *session) ping(then func()) {
	s.send(object{"op": "ping"}, func(_ *message, validUntil instant) {
		for c := range s.held {
			if validUntil != never && (c.proven == never || c.proven < validUntil) {
				c.proven = validUntil
			}
		}
		s.expireAll()
		s.schedulePing()
		then()
	})
}

// schedulePing makes the next heartbeat come well before the storage's confirmation expires.
func (s *session) schedulePing() {
	s.pings.due = minOf(s.pings.due, s.now+maxOf((s.earliest-s.now)/heartbeats, silenceMin))
}

// nextTick returns when there is something to do if nothing more is heard.
func (s *session) nextTick() instant {
	switch {
	case !s.busy():
		return never
	case s.state.phase == phaseLeaving:
		return minOf(s.deadline, s.earliest)
	}
	return minOf(minOf(s.deadline, s.earliest), s.pings.next())
}

// over reports whether the connection can be closed. That frees the locks, which must not happen
// under a program that is still stopping: a silent daemon may only be slow, and the keeper of a
// dead one waits for it.
func (s *session) over() bool {
	return s.state.hasEnded() && (len(s.held) == 0 || s.now >= s.state.stoppedBy)
}

func (s *session) disconnected(why error) error {
	return failf(ErrDisconnected, "%s: %v; connect again", s.server, why)
}

// end loses all locks and fails all requests.
func (s *session) end(why error, timeLeft time.Duration) {
	if s.state.hasEnded() {
		return
	}
	s.state.end(ending{
		err:         s.disconnected(why),
		stoppedBy:   s.now + s.timing.stopWithin,
		delaysLocks: s.timing.lockDelay && len(s.names) > 0,
	})
	for c := range s.held {
		s.lose(c, LostError{Reason: why.Error(), TimeLeft: timeLeft, cause: s.unusable()})
	}
	s.requests.failAll()
	s.startQueued()
}

// unusable returns why nothing more can be sent.
func (s *session) unusable() error { return s.state.err }

// bye releases everything, so nothing counts as held from here on.
func (s *session) bye() {
	if s.state.phase == phaseOpen {
		s.send(object{"op": "bye"}, func(*message, instant) { s.end(ErrClosed, 0) })
	}
	s.state.close(s.disconnected(ErrClosed))
	for c := range s.held {
		s.lose(c, LostError{Reason: ErrClosed.Error(), cause: s.unusable()})
	}
	s.held = map[*claim]bool{}
}

// send returns the request's id, or 0 if it has failed at once.
func (s *session) send(request object, answered func(*message, instant)) uint64 {
	if s.state.phase != phaseOpen {
		answered(nil, never)
		return 0
	}
	if !s.busy() {
		s.deadline = s.now + s.timing.silenceMax
		s.pings.due = s.now + s.timing.heartbeat
	}
	return s.requests.add(request, pending{s.now, answered})
}

// outcome returns the error that an answer stands for.
func (s *session) outcome(reply *message) error {
	switch {
	case reply == nil:
		return s.unusable()
	case reply.ok():
		return nil
	}
	return reply.refusal(s.server)
}

// receive handles a message. An invalid one ends the session: it may have been a loss.
func (s *session) receive(m *message) {
	switch hasEvent, hasID, hasOK := m.has("event"), m.has("id"), m.has("ok"); {
	case s.state.hasEnded():
	case hasEvent && !hasID && !hasOK:
		s.event(m)
	case hasEvent || !hasOK:
		m.err = protocolError("neither a reply nor an event")
	case !m.ok() && !hasID:
		s.end(fmt.Errorf("the daemon closed the connection: %s", m.text("message")), 0)
	default:
		s.reply(m)
	}
	if m.err != nil {
		s.end(m.err, 0)
	}
}

func (s *session) reply(m *message) {
	id := member[uint64](m, "id")
	request, found := s.requests.pending[id]
	if !found {
		m.err = protocolError("a reply to no request")
	}
	validUntil := never
	if valid, said := m.span("valid_ms"); said {
		validUntil = request.sent + valid - s.timing.extraStopTime
	}
	if m.err == nil {
		s.requests.markAnswered(id)
		s.deadline = maxOf(s.deadline, request.sent+s.timing.silenceMax)
		request.answered(m, validUntil)
	}
}

func (s *session) event(m *message) {
	switch event := m.text("event"); event {
	case "revoke":
		s.revoke(m)
	case "locks":
		if s.watcher != nil {
			s.watcher.apply(m, s.now)
		}
	case "lost", "suspect", "held":
		name := m.text("lock")
		switch c := s.names[name]; {
		case name == "":
			m.err = protocolError("an event names no lock")
		case !s.held[c]:
		case event == "suspect":
			if c.suspects == nil {
				c.suspects = map[string]instant{}
			}
			c.suspects[name] = s.now + m.duration("valid_ms") - s.timing.extraStopTime
			s.expire(c)
		case event == "held":
			delete(c.suspects, name)
		case s.state.revoked == nil: // After revoke, the daemon keeps the lock until it is released.
			s.lose(c, LostError{Lock: name, Reason: m.text("reason")})
			s.free(name)
		}
	}
}

func (s *session) revoke(m *message) {
	left := s.lastPause.shorten(m.duration("after_ms"), s.now)
	why := &LostError{
		Server: s.server, Reason: fmt.Sprintf("revoked by %s: %s", m.text("by"), m.text("reason")),
		TimeLeft: left, Revoked: true, Replaced: member[bool](m, "replaced"), By: m.text("by"),
		stop: m.flag("stop", m.text("by") == byDaemon),
	}
	s.state.revoke(why, s.now+left)
	if why.isStop() {
		s.stop.hear()
	}
	for _, c := range s.names {
		if c.state == releasing {
			continue
		}
		s.lose(c, *why)
		if c.state != holding {
			c.acquired.settle(c.lost)
			s.release(c)
		}
	}
	if s.timing.lockDelay {
		s.send(object{"op": "stopping"}, func(*message, instant) {})
	}
	s.startQueued()
}
