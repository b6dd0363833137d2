package distrilock

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Lock is a lock that was granted, or several that were granted together. It is held until it is
// released or lost, even if nothing refers to it any more.
type Lock struct {
	*hold
	parent      context.Context
	contextOnce sync.Once
	unlink      func() // from the parent context, after a release and without the mutex
	gone        result // it is lost or released
	// The program has seen a loss, or watches the lock's context, and so may stop its work early.
	mayBeAware atomic.Bool

	// Guarded by the connection.
	index         int             // in hold.locks
	ctx           context.Context // made on demand, unless it has to end with its parent
	cancelContext func(cause error)

	// Set if it is released while other locks of its hold remain; guarded by the connection.
	detached     *result
	detachedLost error
}

// firstLock returns a lock with a new hold. Both take one allocation.
func firstLock(parent context.Context, client *Client, c *connection) *Lock {
	both := new(struct {
		lock  Lock
		hold  hold
		locks [1]*Lock
	})
	both.hold.client, both.hold.connection, both.hold.locks = client, c, both.locks[:0]
	return both.lock.attach(parent, &both.hold)
}

func (l *Lock) attach(parent context.Context, h *hold) *Lock {
	l.hold, l.parent, l.unlink = h, parent, func() {}
	if _, isOurs := parent.(valuesOnly); !isOurs {
		// Cancelling a context calls into its parent, which may be the program's own type, under the
		// connection's mutex. One of the standard library in between keeps that from happening.
		l.parent, l.unlink = context.WithCancel(parent)
		l.ctx, l.cancelContext = withCancelCause(l.parent)
	}
	return l
}

// markAware is called when the program sees a loss, or begins to watch for one.
func (l *Lock) markAware() {
	l.mayBeAware.Store(true)
	l.connection.session.stop.record()
}

func (l *Lock) cancel(cause error) {
	if cause != errReleased && l.mayBeAware.Load() {
		l.connection.session.stop.record()
	}
	if l.ctx != nil {
		l.cancelContext(cause)
	}
	l.gone.settle(cause)
	if cause != errReleased {
		go l.unlink()
	}
}

// await waits for the grant. After an error, nothing stays behind.
func (l *Lock) await(ctx context.Context) (err error) {
	if l.claim.acquired.await(ctx.Done()) {
		if err = l.claim.acquired.err; err == nil {
			err = l.Err()
		}
	}
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		l.connection.with(func(s *session) { s.release(l.claim) })
		l.unlink()
	}
	return err
}

// err is Err for callers that hold the connection's mutex.
func (l *Lock) err() error {
	switch {
	case l.detached == nil:
		return l.claim.err()
	case l.detachedLost != nil:
		return l.detachedLost
	}
	return errReleased
}

// Context returns a context that is cancelled when the lock is lost or released. It has the values
// of the context with which the lock was acquired. [Lock.Err] returns the cause, and from Go 1.20
// on, so does context.Cause.
func (l *Lock) Context() context.Context {
	l.contextOnce.Do(func() {
		l.connection.mutex.Lock()
		defer l.connection.mutex.Unlock()
		if l.ctx == nil {
			if l.ctx, l.cancelContext = withCancelCause(l.parent); l.gone.settled() {
				l.cancelContext(l.gone.err)
			}
		}
	})
	return lockContext{l.ctx, l}
}

// Err returns nil while the lock can be relied on, a [*LostError] once it is lost, and [ErrNotHeld]
// once it is released. It reads the clock, and sends no request.
func (l *Lock) Err() (err error) {
	l.connection.with(func(*session) { err = l.err() })
	if err != nil {
		l.markAware()
	}
	return err
}

// mayBeCutShort reports whether the lock is gone, other than by a stop that nobody has noticed.
func (l *Lock) mayBeCutShort() (may bool) {
	var hasSeenStop bool
	l.connection.with(func(s *session) { hasSeenStop = s.stop.isSeen() })
	// Another connection may have heard of the stop first. Ours has it before the next reply.
	if hasSeenStop {
		_ = l.Verify(context.Background()) // If this finds a loss, so does the rest.
	}
	l.connection.with(func(s *session) {
		isUnnoticedStop := l.claim.isKeptAtStop(s.now) && !l.mayBeAware.Load() && !hasSeenStop
		may = l.err() != nil && !isUnnoticedStop
	})
	return may
}

// ValidFor returns how long the lock counts as held if nothing more is heard from the daemon.
func (l *Lock) ValidFor() (left time.Duration) {
	l.connection.with(func(s *session) {
		if l.err() == nil {
			left = minOf(s.deadline, l.claim.until()) - s.now
		} else {
			l.markAware()
		}
	})
	return left
}

// Release cancels the lock's context and returns when the lock is free, or when the connection has
// ended. It returns a [*LostError] if the lock was lost, or if the daemon has not confirmed the
// release. A stop of the daemon is no error if the program cannot have learnt of it, from any lock
// or client. Release a lost lock too, once its work has stopped: others may be waiting for that.
// Further calls return the same.
func (l *Lock) Release() error {
	var released *result
	l.connection.with(func(s *session) {
		l.drop(s, l)
		released = l.detached
	})
	l.unlink()
	if released == nil {
		released = &l.claim.released
		<-released.done()
		l.retiring.Do(func() { l.client.retire(l.hold) })
		l.connection.awaitBye()
	}
	<-released.done()
	return released.err
}

// Name returns the name of the lock, or the first of several.
func (l *Lock) Name() string { return l.claim.grants[0].Name }

// Fence returns the fencing token of the first name, or 0 without the option [Fence]. It is higher
// than that of every earlier grant. If the thing that the lock guards refuses lower fences than it
// has seen, even a holder that was paused can do no harm.
func (l *Lock) Fence() uint64 { return l.claim.grants[0].Fence }

// Slots returns the slots that are held of the first name, numbered from 0.
func (l *Lock) Slots() []int { return l.Grants()[0].Slots }

// Grants returns what was granted for each name, in the order of the request.
func (l *Lock) Grants() []Grant {
	grants := make([]Grant, len(l.claim.grants))
	for i, g := range l.claim.grants {
		grants[i] = g.Grant
		grants[i].Slots = append([]int(nil), g.Slots...)
	}
	return grants
}

// Verify has the daemon ask the file system whether the lock is still real. If it is not, because
// somebody has deleted its file, the lock is lost.
func (l *Lock) Verify(ctx context.Context) error {
	for _, name := range l.claim.params.names {
		if _, err := askAbout(ctx, l, object{"op": "verify", "lock": name}, (*message).ok); err != nil {
			return err
		}
	}
	return nil
}

// Report tells the daemon the job's exit status, 0 to 255, before the release. It appears in the
// history, and a failure counts towards [SetPauseAfter]. Daemons up to release 0.4 ignore it.
func (l *Lock) Report(ctx context.Context, status int) error {
	if status < 0 || status > 255 {
		return failf(ErrBadRequest, "an exit status is from 0 to 255, not %d", status)
	}
	for _, name := range l.claim.params.names {
		_, err := askAbout(ctx, l, object{"op": "report", "lock": name, "status": status}, (*message).ok)
		if err != nil && !errors.Is(err, ErrUnknownOp) {
			return err
		}
	}
	return nil
}

// askAbout asks about a lock. If the lock is lost meanwhile, it returns that at once.
func askAbout[T any](ctx context.Context, l *Lock, request object, decode func(*message) T) (T, error) {
	if gone := l.Err(); gone != nil { // Its hold may live on.
		var none T
		return none, gone
	}
	ctx, cancel := withDone(ctx, l.gone.done())
	defer cancel()
	value, err := ask(ctx, l.connection, l.claim, request, decode)
	if gone := l.Err(); gone != nil {
		err = gone
	}
	return value, err
}
