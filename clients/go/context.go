package distrilock

import (
	"context"
	"time"
)

// valuesOnly has the values of a context, but does not end with it.
type valuesOnly struct{ context.Context }

func (valuesOnly) Deadline() (time.Time, bool) { return time.Time{}, false }
func (valuesOnly) Done() <-chan struct{}       { return nil }
func (valuesOnly) Err() error                  { return nil }

// withDone returns a context that also ends when a channel is closed.
func withDone(parent context.Context, done <-chan struct{}) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	go func() {
		select {
		case <-done:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

type lockKey struct{}

type lockContext struct {
	context.Context
	lock *Lock
}

// Err reads the clock, so that a process which was paused need not wait for a timer to learn of it.
func (c lockContext) Err() error {
	if c.Context.Err() == nil {
		c.lock.connection.with(func(*session) {})
	}
	err := c.Context.Err()
	if err != nil {
		c.lock.markAware()
	}
	return err
}

func (c lockContext) Done() <-chan struct{} {
	c.lock.markAware()
	return c.Context.Done()
}

func (c lockContext) Value(key any) any {
	if key == (lockKey{}) {
		return c.lock
	}
	// context.Cause learns of a loss in this way.
	if c.Context.Err() != nil {
		c.lock.markAware()
	}
	return c.Context.Value(key)
}

// FromContext returns the innermost lock from whose context ctx descends, or nil.
func FromContext(ctx context.Context) *Lock {
	lock, _ := ctx.Value(lockKey{}).(*Lock)
	return lock
}

// refuseNested refuses an endless wait of a lock's work for that very lock. It could not succeed:
// releasing the lock cancels the wait. A context that cannot end was detached from the work.
func refuseNested(ctx context.Context, daemon Daemon, a *acquireParams) error {
	if a.wait != nil || FromContext(ctx) == nil || ctx.Done() == nil {
		return nil
	}
	taken, members := map[string]int{}, map[string][]Member{}
	for lock := FromContext(ctx); lock != nil; lock = FromContext(lock.parent) {
		its := lock.connection.daemon
		if its.DirectoryID != daemon.DirectoryID || its.DirectoryID == "" && its.Server != daemon.Server || lock.Err() != nil {
			continue
		}
		for i, held := range lock.claim.params.wanted {
			taken[held.Name] += held.Take
			members[held.Name] = append(members[held.Name], lock.claim.grants[i].share.Members...)
			for _, w := range a.wanted {
				fits := w.Shared && held.Shared || held.Slots > 0 && taken[w.Name]+w.Take <= w.Slots
				if w.pool != nil {
					fits = held.pool != nil && !w.pool.needsOneOf(members[w.Name])
				}
				if w.Name == held.Name && !fits {
					return failf(ErrDeadlock, "the work under the lock %s would wait for itself; acquire it only once", w.Name)
				}
			}
		}
	}
	return nil
}
