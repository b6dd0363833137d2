package distrilock

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

const (
	// Go's timers stand still while the host sleeps, so the clock is read this often.
	timerMax = 200 * time.Millisecond
	// A longer time between two readings means that the process was paused.
	pauseMin = 2 * time.Second
	// A daemon that does not answer bye delays the end of the program by no more than this.
	byeWithin = 2 * time.Second
)

// connection drives a session: one goroutine reads, one writes, and a timer keeps the deadlines.
// Nothing blocks under the mutex, so a daemon that does not read cannot delay the report of a loss.
type connection struct {
	daemon    Daemon
	hasJobs   bool // the daemon knows the request job
	hasOnce   bool // and the request once
	isLimited bool // the identity may have only so many sessions
	opened    instant
	socket    net.Conn // beneath TLS, whose own Close may block
	stream    io.Writer
	wake      chan struct{} // there is something to write; closed when the session is over
	ended     result        // no more locks can be acquired
	closed    result        // nothing more is sent, and the socket is closed or about to be
	unread    result        // nothing more is read

	mutex     sync.Mutex
	session   *session
	clock     func() instant
	timer     *time.Timer
	timerAt   instant // when it fires
	broken    bool    // reading or writing has failed
	isClosing bool    // the session is over, and the socket is being closed
}

func newConnection(socket net.Conn, stream io.Writer, lines *bufio.Scanner, token string, daemon Daemon, t timing, stopsBefore uint64) *connection {
	c := &connection{
		daemon: daemon, socket: socket, wake: make(chan struct{}, 1),
		stream: stream, session: newSession(daemon.Server, t), clock: newClock(),
	}
	c.opened = c.clock()
	c.session.stop.daemon = daemonKey{daemon.Node, daemon.DirectoryID}
	c.session.stop.countBefore = stopsBefore
	c.timer = time.AfterFunc(durationMax, func() { c.with(func(*session) { c.timerAt = never }) })
	go c.read(lines, token)
	go c.write()
	return c
}

// with is the only way to access the session. It updates the time first, and runs the resulting
// effects afterwards.
func (c *connection) with(act func(*session)) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	s := c.session
	now := c.clock()
	if len(s.held) > 0 && now-s.now > pauseMin {
		s.lastPause = processPause{began: s.now, ended: now}
	}
	s.advance(now)
	act(s)
	s.tick()
	if len(s.stopping) > 0 {
		logOverdue(s.takeOverdue())
	}
	if len(s.requests.outbox) > 0 {
		notify(c.wake)
	}
	if err := s.cannotAcquire(); err != nil {
		c.ended.settle(err)
	}
	switch {
	case c.isClosing:
	case s.over():
		c.timer.Stop()
		c.isClosing = true
		close(c.wake) // The outbox of a session that has ended stays empty.
		if s.state.owesBye && len(s.held) == 0 && !c.broken {
			go c.sendBye()
		} else {
			c.socket.Close()
			c.closed.settle(nil)
		}
	case s.busy() || s.state.hasEnded():
		if at := minOf(s.nextTick(), now+timerMax); at < c.timerAt || c.timerAt <= now {
			c.timerAt = at
			c.timer.Reset(at - now)
		}
	}
}

// sendBye says that the work is over. Otherwise a client behind a proxy leaves its locks delayed.
func (c *connection) sendBye() {
	defer c.socket.Close()
	timeout := time.AfterFunc(byeWithin, func() { c.socket.Close() })
	defer timeout.Stop()
	_, _ = c.stream.Write(encode(object{"op": "bye"})) // If it fails, the lock delay has its bound.
	c.closed.settle(nil)
	// Closing with unread bytes would reset the connection, which may overtake the bye.
	<-c.unread.done()
}

// awaitBye lets a last bye be written before the program goes on, and perhaps ends.
func (c *connection) awaitBye() {
	c.mutex.Lock()
	isClosing := c.isClosing
	c.mutex.Unlock()
	if isClosing {
		<-c.closed.done()
	}
}

// reusableFor returns how much longer the connection is as good as a new one.
func (c *connection) reusableFor() (left time.Duration) {
	c.with(func(s *session) {
		if s.cannotAcquire() == nil && !s.busy() && len(s.names) == 0 {
			left = c.opened + reuseTime - s.now
		}
	})
	return left
}

// mayLinger reports whether the connection certainly keeps no other process from connecting.
func (c *connection) mayLinger() (may bool) {
	c.with(func(s *session) { may = !c.isLimited && (s.agreed || c.daemon.Identity == "") })
	return may
}

func (c *connection) replies() (count uint64) {
	c.with(func(s *session) { count = s.requests.replies })
	return count
}

func notify(channel chan<- struct{}) {
	select {
	case channel <- struct{}{}:
	default:
	}
}

func (c *connection) end(why error) { c.with(func(s *session) { s.end(why, 0) }) }

// fail ends the session after an error of reading or writing.
func (c *connection) fail(why error) {
	c.with(func(s *session) {
		c.broken = c.broken || !errors.Is(why, errProtocol)
		s.end(why, 0)
	})
}

func (c *connection) read(lines *bufio.Scanner, token string) {
	defer c.unread.settle(nil)
	for {
		m, err := readMessage(lines)
		if err != nil {
			c.fail(err)
			return
		}
		m.mask(token)
		c.with(func(s *session) { s.receive(m) })
	}
}

func (c *connection) write() {
	var lines []byte
	for range c.wake {
		c.with(func(s *session) { lines = s.requests.takeOutbox(lines) })
		if _, err := c.stream.Write(lines); err != nil {
			c.fail(err)
			return
		}
	}
}

// ask sends a request and has its reply decoded. If it is about a claim, that has to be held before
// and after.
func ask[T any](ctx context.Context, c *connection, about *claim, request object, decode func(*message) T) (T, error) {
	var value, none T
	if err := ctx.Err(); err != nil {
		return none, err
	}
	answer := new(result)
	c.with(func(s *session) {
		if about != nil && about.err() != nil {
			answer.settle(about.err())
			return
		}
		s.send(request, func(reply *message, _ instant) {
			err := s.outcome(reply)
			if err == nil {
				if value = decode(reply); reply.err != nil {
					s.end(reply.err, 0)
					err = s.unusable()
				}
			}
			if s.held[about] {
				s.loseIfGone(about, err)
			}
			if about != nil && about.err() != nil {
				err = about.err()
			}
			answer.settle(err)
		})
	})
	if !answer.await(ctx.Done()) {
		return none, ctx.Err()
	}
	if answer.err != nil {
		return none, answer.err
	}
	return value, nil
}

// closeAll returns when the daemon has released the locks of these connections, or had time to.
func closeAll(connections ...*connection) {
	for _, c := range connections {
		c.with((*session).bye)
	}
	timeout := time.AfterFunc(byeWithin, func() {
		for _, c := range connections {
			c.end(ErrClosed)
		}
	})
	defer timeout.Stop()
	for _, c := range connections {
		<-c.closed.done()
	}
}
