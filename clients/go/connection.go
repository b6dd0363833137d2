package distrilock

import (
	"bufio"
	"context"
	"io"
	"net"
	"sync"
	"time"
)

const (
	// Go's timers stand still while the host sleeps, so the clock is read this often.
	napMax = 200 * time.Millisecond
	// A daemon that does not answer bye delays the end of the program by no more than this.
	byeWithin = 2 * time.Second
)

// connection drives a session: one goroutine reads, one writes, and a timer keeps the deadlines. No
// I/O happens under the mutex, so a daemon that does not read cannot delay the report of a loss.
type connection struct {
	daemon Daemon
	socket net.Conn      // beneath TLS, whose own Close may block
	wake   chan struct{} // there is something to write
	ended  *result       // no more locks can be acquired
	closed *result       // the socket is closed

	mutex   sync.Mutex
	session *session
	clock   func() moment
	timer   *time.Timer
}

func newConnection(socket net.Conn, stream io.Writer, lines *bufio.Scanner, daemon Daemon, t timing) *connection {
	c := &connection{
		daemon: daemon, socket: socket, wake: make(chan struct{}, 1), ended: newResult(), closed: newResult(),
		session: newSession(daemon.Server, t), clock: newClock(),
	}
	c.timer = time.AfterFunc(spanMax, func() { c.with(func(*session) {}) })
	go c.read(lines)
	go c.write(stream)
	return c
}

// with is the only way to the session. It brings the time before, and carries out what follows.
func (c *connection) with(act func(*session)) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	s := c.session
	s.advance(c.clock())
	act(s)
	s.tick()
	if len(s.outbox) > 0 {
		notify(c.wake)
	}
	if err := s.cannotAcquire(); err != nil {
		c.ended.settle(err)
	}
	switch {
	case s.over():
		c.timer.Stop()
		c.socket.Close()
		c.closed.settle(nil)
	case s.busy() || s.ended != nil:
		c.timer.Reset(least(s.nextTick()-s.now, napMax))
	}
}

func notify(channel chan<- struct{}) {
	select {
	case channel <- struct{}{}:
	default:
	}
}

func (c *connection) end(why error) { c.with(func(s *session) { s.end(why, 0) }) }

func (c *connection) read(lines *bufio.Scanner) {
	for {
		m, err := readMessage(lines)
		if err != nil {
			c.end(err)
			return
		}
		c.with(func(s *session) { s.receive(m) })
	}
}

func (c *connection) write(stream io.Writer) {
	for {
		select {
		case <-c.closed.done:
			return
		case <-c.wake:
		}
		var lines []byte
		c.with(func(s *session) { lines, s.outbox = s.outbox, nil })
		if _, err := stream.Write(lines); err != nil {
			c.end(err)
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
	answer := newResult()
	c.with(func(s *session) {
		if about != nil && about.err() != nil {
			answer.settle(about.err())
			return
		}
		s.send(request, func(reply *message, _ moment) {
			err := s.outcome(reply)
			if err == nil {
				if value = decode(reply); reply.err != nil {
					s.end(reply.err, 0)
					err = s.ended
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
	select {
	case <-answer.done:
		if answer.err != nil {
			return none, answer.err
		}
		return value, nil
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// closeAll returns when the daemon has released the locks of these connections, or had time to.
func closeAll(connections ...*connection) {
	for _, c := range connections {
		c.with((*session).bye)
	}
	patience := time.AfterFunc(byeWithin, func() {
		for _, c := range connections {
			c.end(ErrClosed)
		}
	})
	defer patience.Stop()
	for _, c := range connections {
		<-c.closed.done
	}
}
