package distrilock

// The daemon takes a connection for one thread of work, so it also sees cycles among unrelated
// goroutines. Those end by themselves, so a call asks again, and only a cycle that lasts is
// reported, if the caller may be its holder.

import (
	"context"
	"errors"
	"reflect"
	"runtime"
	"time"
)

const (
	cycleLastsAfter = 10 * time.Second
	cyclePauseFirst = 20 * time.Millisecond
	cyclePauseMax   = 500 * time.Millisecond
)

func isCycle(err error) bool { return errors.Is(err, ErrDeadlock) && !errors.Is(err, errJobDeadlock) }

// falseDeadlock reports whether err is about a cycle that the work is not known to be part of:
// nobody waits for a lock from whose context the call's descends.
func (k *call) falseDeadlock(err error) bool {
	if !isCycle(err) {
		return false
	}
	var names []string
	for lock := FromContext(k.ctx); lock != nil; lock = FromContext(lock.parent) {
		names = append(names, lock.claim.params.names...)
	}
	return !k.isWaitedFor(names)
}

// isWaitedFor reports whether somebody waits for one of these locks, or the daemon does not say.
func (k *call) isWaitedFor(names []string) bool {
	var scope Scope
	if k.client.main.hasJobs {
		scope = Everywhere() // Such a daemon also finds cycles across daemons.
	}
	for _, name := range names {
		if info, err := k.client.Peek(k.ctx, name, scope); err != nil || info.WaitersTotal > 0 {
			return k.ctx.Err() == nil && k.client.Err() == nil // Otherwise the next attempt returns that.
		}
	}
	return false
}

// requestOnFirst asks on the client's first connection, where the daemon can see a cycle. If
// another call is asking for a name there, that one may be about to be refused, which frees the
// name.
func (k *call) requestOnFirst(t *queueEntry) (*Lock, error) {
	main, isAsking := k.client.main, false
	lock, err := k.requestOn(main, t)
	if !errors.Is(err, ErrAlreadyHeld) {
		return lock, err
	}
	main.with(func(s *session) {
		isAsking = len(s.held) > 0
		for _, name := range t.params.names {
			isAsking = isAsking && !s.held[s.names[name]]
		}
	})
	if !isAsking {
		return nil, err
	}
	_, _ = ask(k.ctx, main, nil, object{"op": "ping"}, (*message).ok) // The request reports a failure.
	return k.requestOn(main, t)
}

// descendsFrom reports whether the call's context descends from that of a lock with this claim.
func (k *call) descendsFrom(c *claim) bool {
	for lock := FromContext(k.ctx); lock != nil; lock = FromContext(lock.parent) {
		if lock.claim == c {
			return true
		}
	}
	return false
}

// isInsideDo reports whether this goroutine runs the work of a Do, whichever context it passes on.
func isInsideDo() bool {
	callers := make([]uintptr, 1024)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if frame.Function == runtime.FuncForPC(reflect.ValueOf(doWork).Pointer()).Name() {
			return true
		}
	}
	return false
}

// doWork calls the work of Do, and marks it on the stack.
func doWork(ctx context.Context, work func(context.Context) error) error { return work(ctx) }

// outwaitCycle goes on after the first connection's wait was refused as a deadlock.
func (k *call) outwaitCycle(t *queueEntry) (*Lock, error) {
	main, began := k.client.main, time.Now()
	// The caller cannot hold what is granted later, since it waits here. Nor does it hold the locks
	// of other work of Do, which goes on.
	var earlier []*claim
	isUnknownWork := FromContext(k.ctx) == nil && isInsideDo()
	main.with(func(s *session) {
		for c := range s.held {
			if !c.isOfDo || isUnknownWork || k.descendsFrom(c) {
				earlier = append(earlier, c)
			}
		}
	})
	for pause := cyclePauseFirst; ; pause = minOf(2*pause, cyclePauseMax) {
		if wait := t.params.wait; wait != nil {
			if pause = minOf(pause, *wait-time.Since(k.began)); pause <= 0 {
				return nil, &RefusedError{k.client.server.String(), "timeout", ErrTimeout.Error(), t.params.names[0]}
			}
		}
		k.sleep(pause)
		lock, err := k.requestOnFirst(t)
		if !isCycle(err) {
			return lock, err
		}
		var names []string
		main.with(func(s *session) {
			for _, c := range earlier {
				if s.held[c] {
					names = append(names, c.params.names...)
				}
			}
		})
		if time.Since(began) >= cycleLastsAfter && k.isWaitedFor(names) {
			return nil, err
		}
	}
}
