package distrilock

// This file decides which goroutine reads a connection. Waking another one for each reply takes as
// long as the daemon's answer. So the connection's own reader lends the socket out for a moment
// when all requests are answered, and a caller that comes meanwhile reads its reply itself.
// That does not apply to TLS. On Linux, the caller first waits for up to 0.3 ms in the kernel,
// which keeps its thread busy for that long.

import (
	"errors"
	"os"
	"time"
)

// loanTime bounds how much later an event or a cancellation is noticed.
const loanTime = 4 * time.Millisecond

// hasFastPaths reports whether connections may be reused, and callers may use sockets themselves.
func hasFastPaths() bool {
	value := os.Getenv("DISTRILOCK_NO_FAST_PATHS")
	return value == "" || value == "0"
}

func (c *connection) read() {
	defer c.unread.settle(nil)
	for {
		isQuiet, err := c.receive()
		if err != nil {
			c.fail(err)
			return
		}
		if isQuiet && c.direct != nil && c.socket.SetReadDeadline(time.Now().Add(loanTime)) == nil {
			c.lend()
		}
	}
}

// lend lets callers read for a moment.
func (c *connection) lend() {
	c.lines.stream, c.loanTimer, c.lentAt = c.direct, time.NewTimer(loanTime), c.receivedAt
	c.loan <- struct{}{}
	<-c.loanTimer.C
	<-c.loan
	c.lines.stream = c.socket
	_ = c.socket.SetReadDeadline(time.Time{}) // It fails only if the next read does.
}

// renewLoan restarts the loan once half of it is over, which spares a busy caller the hand-over
// to the reader and back. The caller has just read all that was expected.
func (c *connection) renewLoan() {
	if c.receivedAt-c.lentAt >= loanTime/2 && c.loanTimer.Stop() {
		c.lentAt = c.receivedAt
		_ = c.socket.SetReadDeadline(time.Now().Add(loanTime)) // It fails only if the next read does.
		c.loanTimer.Reset(loanTime)
	}
}

// receive waits for a message, and handles all that have come with it. It reports whether no more
// are expected.
func (c *connection) receive() (isQuiet bool, err error) {
	for more := true; more; more = c.lines.hasLine() {
		m, err := readMessage(c.lines)
		if err != nil {
			return false, err
		}
		c.with(func(s *session) {
			s.receive(m)
			c.receivedAt = s.now
			isQuiet = len(s.pending) == 0 && !m.has("event")
		})
	}
	return isQuiet, nil
}

// await waits for a result that a reply settles, or until cancelled is closed. It reports whether
// the result is there.
func (c *connection) await(r *result, cancelled <-chan struct{}) bool {
	if r.settled() {
		return true
	}
	select {
	case <-c.loan: // The usual case is cheaper without the others.
	default:
		select {
		case <-r.done():
			return true
		case <-cancelled:
			return false
		case <-c.loan:
		}
	}
	var isQuiet bool
	var err error
	for err == nil && !r.settled() {
		isQuiet, err = c.receive()
	}
	if isQuiet {
		c.renewLoan()
	} else if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		c.fail(err)
	}
	c.loan <- struct{}{}
	if !r.settled() {
		select {
		case <-r.done():
		case <-cancelled:
			return false
		}
	}
	return true
}
