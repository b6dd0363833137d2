package distrilock

import (
	"context"
	"errors"
	"sync"
	"time"
)

// A queued call checks whether it may be part of a cycle, at intervals that double.
const (
	cycleCheckFirst = 50 * time.Millisecond
	cycleCheckMax   = 2 * time.Second
)

// call is a request for a lock on its way through a queue and connections.
type call struct {
	client *Client     // for [Config.Do], the one that it has borrowed, if any
	full   *fullConfig // set only for [Config.Do]
	queues *queues
	server string // for errors
	params *acquireParams
	began  time.Time
	parent context.Context    // of the lock
	ctx    context.Context    // of the wait; abort ends it too
	cancel context.CancelFunc // set if something may call abort
	entry  queueEntry

	mutex      sync.Mutex  // also guards changes of client
	connection *connection // the one that is asked, or else the client's first, or nil
	aborted    error
}

// acquire waits as long as ctx allows. The context of the lock descends from parent.
func (c *Client) acquire(ctx, parent context.Context, wanted []Wanted, options []Option) (*Lock, error) {
	a, err := newAcquireParams(wanted, options)
	if err == nil {
		err = refuseNested(ctx, c.Daemon(), a)
	}
	if err == nil {
		err = ctx.Err()
	}
	if err == nil {
		err = c.err()
	}
	if err != nil {
		return nil, err
	}
	k := &call{client: c, queues: c.queues, server: c.main.daemon.Server, params: a, parent: parent, connection: c.main}
	return k.run(ctx)
}

// run takes the call from its queue to its lock.
func (k *call) run(ctx context.Context) (*Lock, error) {
	a := k.params
	if a.replace != "" && outerRuns(a) != nil && jobKeys() != nil {
		a.replace = "" // A job never replaces itself.
	}
	k.began = time.Now()
	k.ctx = ctx
	k.entry.params, k.entry.nested = a, FromContext(ctx) != nil
	t := k.queues.join(&k.entry, k.server)
	var watch func()
	watchAfter := grantedWithin
	if a.wait == nil {
		if runs := outerRuns(a); runs != nil && !k.isDaemonAwareOfRuns() {
			watch = func() { k.watchRuns(runs) }
		}
	} else if a.waits() {
		watch, watchAfter = k.watchSilence, minOf(*a.wait, durationMax)+probeInterval
	}
	if watch != nil {
		k.ctx, k.cancel = context.WithCancel(ctx)
		defer k.cancel()
		defer time.AfterFunc(watchAfter, watch).Stop()
	}
	lock, err := k.serve(t)
	a.warnIfNotWaited(err)
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if err == context.Canceled && ctx.Err() == nil && k.aborted != nil {
		err = k.aborted
	}
	return lock, err
}

// isDaemonAwareOfRuns is false too while the call has no daemon.
func (k *call) isDaemonAwareOfRuns() bool { return k.client != nil && k.client.main.knowsAllRuns() }

// abort ends the wait with this error.
func (k *call) abort(why error) {
	k.mutex.Lock()
	k.aborted = why
	k.mutex.Unlock()
	k.cancel()
}

func (k *call) use(c *connection) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.connection = c
}

// useNone is for a call that has finished with a connection, and goes on.
func (k *call) useNone() {
	if k.full != nil {
		k.borrow(nil)
	} else {
		k.use(k.client.main)
	}
}

// serve waits for the turn, and then asks the daemon.
func (k *call) serve(t *queueEntry) (*Lock, error) {
	queues := k.queues
	defer queues.leave(t, nil, nil)
	limit := context.Background()
	if a := t.params; a.wait != nil && a.waits() && !a.isImmediate() {
		var cancel context.CancelFunc
		limit, cancel = context.WithTimeout(limit, *a.wait-time.Since(k.began))
		defer cancel()
	}
	for {
		if err := k.awaitTurn(limit, t); err != nil {
			return nil, err
		}
		if !t.admitted.settled() {
			queues.leave(t, nil, nil)
			return k.lastTry()
		}
		if t.admitted.err != nil {
			return nil, t.admitted.err
		}
		lock, err := k.request(t)
		switch {
		// A grant has recorded its sequence number, so giving it back could lose the newest work.
		case err == nil && t.params.sequence == nil && queues.yield(t):
			k.releaseUnseen(lock)
			k.useNone()
			continue
		case err == nil && k.full != nil:
			return lock, nil // It shares no connection, so that a kick ends no other call's lock.
		case err == nil:
			return k.share(lock), nil
		case !t.params.waits() && errors.Is(err, ErrBusy):
			queues.leave(t, err, t.alsoBusy)
		}
		return nil, err
	}
}

// awaitTurn returns when the call may ask the daemon, or its limit is over. The daemon ends only
// the cycles that it sees, so a call that may be part of one asks before its turn.
func (k *call) awaitTurn(limit context.Context, t *queueEntry) error {
	if t.admitted.settled() {
		return k.ctx.Err()
	}
	for pause := cycleCheckFirst; ; pause = minOf(2*pause, cycleCheckMax) {
		check := time.NewTimer(pause)
		select {
		case <-k.ctx.Done():
		case <-limit.Done():
		case <-t.admitted.done():
		case <-check.C:
			if k.full == nil && k.mayCloseCycle(t.params) {
				k.queues.admitEarly(t)
			}
			continue
		}
		check.Stop()
		return k.ctx.Err()
	}
}

// mayCloseCycle reports whether a request would wait on a connection that holds other locks.
func (k *call) mayCloseCycle(a *acquireParams) (may bool) {
	k.client.main.with(func(s *session) {
		may = a.waits() && !a.isImmediate() && len(s.held) > 0
		for _, name := range a.names {
			may = may && s.names[name] == nil
		}
	})
	return may
}

// lastTry ends a wait that has expired in the client's queue. The calls before it may only have
// been taking shared locks or slots, of which more are free.
func (k *call) lastTry() (*Lock, error) {
	try := *k.params
	Wait(0)(&try)
	lock, err := k.serve(k.queues.join(&queueEntry{params: &try}, k.server))
	var refused *RefusedError
	if errors.As(err, &refused) && refused.Word == "busy" {
		timeout := &RefusedError{refused.Server, "timeout", ErrTimeout.Error(), refused.Lock}
		if refused.Is(ErrPaused) {
			timeout.Message = refused.Message
		}
		err = timeout
	}
	return lock, err
}

// request asks on the client's first connection if it can, and otherwise on another one.
func (k *call) request(t *queueEntry) (*Lock, error) {
	if k.full != nil {
		return k.requestAlone(t)
	}
	c, a := k.client, t.params
	if a.sameConnection {
		return k.requestOn(c.main, t)
	}
	if !a.isImmediate() && c.err() == nil {
		lock, err := k.requestOnFirst(t)
		if k.falseDeadlock(err) {
			lock, err = k.outwaitCycle(t)
		}
		// The connection may have been cut unnoticed while the call was queued.
		cut := t.queued && errors.Is(err, ErrDisconnected)
		if !cut && !errors.Is(err, ErrAlreadyHeld) {
			return lock, err
		}
	}
	var extra *connection
	if a.isRepeatable() || t.queued {
		extra = c.takeIdle()
	}
	if extra != nil {
		replies, began := extra.replies(), time.Now()
		lock, err := k.requestOnExtra(extra, t)
		if !a.isRepeatable() || !isStale(err, time.Since(began), extra.replies() != replies) {
			return lock, err
		}
	}
	k.use(c.main)
	extra, err := c.openExtra(k.ctx)
	if err != nil {
		if err != k.ctx.Err() && c.err() != nil {
			c.queues.leave(t, err, func(*queueEntry) bool { return true }) // The daemon is gone.
		}
		return nil, err
	}
	return k.requestOnExtra(extra, t)
}

func (k *call) requestOnExtra(extra *connection, t *queueEntry) (*Lock, error) {
	c, a := k.client, t.params
	lock, err := k.requestOn(extra, t)
	// This connection holds only what a request for several names has gathered. One with Replace is
	// not repeated: it might replace a newer one.
	for len(a.names) > 1 && a.replace == "" && k.falseDeadlock(err) {
		lock, err = k.requestOn(extra, t)
	}
	if closed := c.err(); errors.Is(closed, ErrClosed) {
		err = closed // It may have been granted what Close has just released.
	}
	if err != nil {
		if !errors.Is(err, ErrBusy) || !c.keepIdle(extra, a) {
			extra.end(ErrClosed)
		}
		return nil, err
	}
	return lock, nil
}

func (k *call) requestOn(c *connection, t *queueEntry) (*Lock, error) {
	if err := k.ctx.Err(); err != nil {
		return nil, err
	}
	k.use(c)
	lock := firstLock(k.parent, k.client, c)
	c.with(func(s *session) {
		lock.add(lock)
		lock.claim = s.acquire(t.params.since(k.began), lock.cancelAll)
		if t.params.isImmediate() && !t.params.sameConnection {
			// After the answer, the next call is certainly the newer one at the daemon too.
			s.ping(func() { k.queues.leave(t, nil, nil) })
		}
	})
	if err := lock.await(k.ctx); err != nil {
		return nil, err
	}
	return lock, nil
}

// releaseUnseen releases a lock that the program has not seen, without outlasting the wait.
func (k *call) releaseUnseen(lock *Lock) {
	released := new(result)
	go func() { released.settle(lock.Release()) }()
	select {
	case <-released.done():
	case <-k.ctx.Done():
	}
}

// share saves a connection if the client has many: it gives a new shared lock back, and joins a
// hold that the client has already. The daemon has granted this call's own request, so no waiter is
// overtaken.
func (k *call) share(lock *Lock) *Lock {
	if held := k.client.sharedHold(lock.hold); held != nil {
		if part := held.join(k.parent); part != nil {
			k.releaseUnseen(lock)
			return part
		}
	}
	return lock
}
