package distrilock

// This file has a client's further connections. It opens one for a name that is in use, and for
// Replace, NoWait and Watch. Up to 16 stay idle, or two with a limit on sessions. Queued calls
// continue if the first connection ends.
//
// Goroutines that wait for one name take one connection for the first, and one for each later call
// that has a higher priority than all before it. While the client holds other locks, they take up
// to three more, so that the daemon sees their cycles. The same holds for calls of LockAll whose
// names agree in byte order up to the first exclusive one; other such calls take up to one each.
//
// Each holder of slots, or of a shared lock with a fence or with other names, has its own
// connection. So have about ten holders of a plain shared lock. Further ones join a connection,
// which Peek shows as one holder.

import (
	"context"
	"errors"
	"os"
	"time"
)

const (
	// This many further connections that hold nothing are kept. Those that may not linger are fewer,
	// and are kept only while there are calls.
	idleMax, spareMax = 16, 2
	spareTime         = time.Second
	// A further connection takes new calls for this long after it was opened. That bounds how long a
	// withdrawn credential, or a session id that somebody has read, can matter.
	reuseTime = 2 * time.Second
	// If a reused connection ends this soon after a request, the cause is older than the request.
	crossingTime = 250 * time.Millisecond
	// With more extra connections than this, shared holders of a name share one.
	sharingThreshold = 8
)

// isStale reports whether a failure may come from an earlier use of a reused connection, and not
// from this call.
func isStale(err error, after time.Duration, wasAnswered bool) bool {
	if errors.Is(err, ErrDisconnected) {
		return !wasAnswered
	}
	return after < crossingTime && (errors.Is(err, ErrRevoked) || errors.Is(err, ErrClosing) || errors.Is(err, ErrDenied))
}

// takeIdle returns a connection that holds nothing, or nil. It may have ended unnoticed.
func (c *Client) takeIdle() *connection {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for candidate, expiry := range c.idle {
		if c.cannotConnect() == nil && candidate.reusableFor() > 0 && expiry.Stop() {
			delete(c.idle, candidate)
			return candidate
		}
	}
	return nil
}

// hasFastPaths reports whether connections may be reused, and shared holders may join one.
func hasFastPaths() bool {
	value := os.Getenv("DISTRILOCK_NO_FAST_PATHS")
	return value == "" || value == "0"
}

// keepIdle reports whether it has kept a connection that a request does not need any more.
func (c *Client) keepIdle(extra *connection, a *acquireParams) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	left := extra.reusableFor()
	if !extra.mayLinger() {
		if left = minOf(left, spareTime); len(c.idle) >= spareMax || c.queues.empty() {
			return false
		}
	}
	// A replacement that is on its way would revoke the connection under its next user.
	if a.replace != "" || len(c.idle) >= idleMax || left <= 0 || !hasFastPaths() {
		return false
	}
	c.idle[extra] = time.AfterFunc(left, func() {
		c.mutex.Lock()
		delete(c.idle, extra)
		c.mutex.Unlock()
		closeAll(extra)
	})
	return true
}

// cannotConnect returns why the client opens no more connections. Only Close is a reason: calls
// that are queued go on if the first connection is revoked, or cut by a proxy for being idle.
func (c *Client) cannotConnect() (err error) {
	c.main.with(func(s *session) {
		if s.state.isClosedByProgram() {
			err = s.unusable()
		}
	})
	return err
}

// openExtra opens another connection to the same daemon, which Close closes too.
func (c *Client) openExtra(ctx context.Context) (*connection, error) {
	if err := c.cannotConnect(); err != nil {
		return nil, err
	}
	dialing, cancel := withDone(ctx, c.closing.Done())
	defer cancel()
	extra, err := c.dialer.dial(dialing, c.server)
	c.mutex.Lock()
	defer c.mutex.Unlock()
	switch {
	case ctx.Err() != nil:
		err = ctx.Err()
	case c.cannotConnect() != nil, err != nil && c.err() != nil:
		err = c.err()
	case err == nil && extra.daemon.DirectoryID != c.Daemon().DirectoryID:
		err = failf(ErrConnect, "%v leads to daemons with different lock directories, whose locks do not exclude "+
			"each other; give them the same directory", c.server)
	}
	if err != nil {
		if extra != nil {
			extra.end(ErrClosed)
		}
		return nil, err
	}
	c.extras[extra] = true
	go func() {
		<-extra.closed.done()
		c.mutex.Lock()
		defer c.mutex.Unlock()
		delete(c.extras, extra)
	}()
	return extra, nil
}

// sharedHold returns an earlier hold that should take the place of a new one, or nil. A fence, a
// replacement and SameConnection are about one grant, so these are never exchanged.
func (c *Client) sharedHold(fresh *hold) *hold {
	a := fresh.claim.params
	if len(a.wanted) > 1 || !a.wanted[0].Shared || a.fence || a.replace != "" || a.sameConnection || !hasFastPaths() {
		return nil
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	earlier := c.shared[a.names[0]]
	if earlier != nil && earlier.valid() && fresh.connection != c.main && len(c.extras) > sharingThreshold {
		return earlier
	}
	c.shared[a.names[0]] = fresh
	return nil
}

// retire recycles or closes the connection of a released hold.
func (c *Client) retire(h *hold) {
	a := h.claim.params
	if c.lentFor != nil {
		if !lender.keep(c, a) {
			closeAll(c.main)
		}
		return
	}
	c.mutex.Lock()
	if c.shared[a.names[0]] == h {
		delete(c.shared, a.names[0])
	}
	c.mutex.Unlock()
	if h.connection != c.main && !c.keepIdle(h.connection, a) {
		closeAll(h.connection)
	}
}
