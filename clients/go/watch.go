package distrilock

import (
	"context"
	"sort"
	"time"
)

// Snapshot has the locks that have been held or waited for longer than a second.
type Snapshot struct {
	Locks    []LockInfo // in the order of their names
	Unlisted int        // how many more there are; a daemon shows 16,384

	// Incomplete says why locks of other daemons may be missing beyond those, or is empty.
	Incomplete string
}

// Watch calls show with a snapshot, and with another one after each change, once a second at most.
// A slow function misses the states in between, never the last one. Watch has a connection of its
// own, which outlives the client's first one. It returns the reason when the context or that
// connection ends, or when show fails.
func (c *Client) Watch(ctx context.Context, show func(Snapshot) error, scopes ...Scope) error {
	if err := c.err(); err != nil {
		return err
	}
	extra, err := c.openExtra(ctx)
	if err != nil {
		return err
	}
	defer extra.end(ErrClosed)
	w := &watcher{locks: map[string]watched{}, changed: make(chan struct{}, 1)}
	_, err = ask(ctx, extra, nil, scoped(object{"op": "watch"}, scopes), func(*message) bool {
		extra.session.watcher = w // Replies are decoded under the mutex, before the next event.
		return true
	})
	for err == nil {
		select {
		case <-ctx.Done():
			err = ctx.Err()
		case <-extra.ended.done():
			err = extra.ended.err
		case <-w.changed:
			var snapshot *Snapshot
			if extra.with(func(s *session) { snapshot = w.snapshot(s.now) }); snapshot != nil {
				err = show(*snapshot)
			}
		}
	}
	return err
}

// watcher puts the events `locks` together.
type watcher struct {
	locks    map[string]watched
	unlisted int
	missing  string
	partial  bool // further events of the same moment follow
	changed  chan struct{}
}

type watched struct {
	info LockInfo
	seen instant
}

func (w *watcher) apply(m *message, now instant) {
	if member[bool](m, "reset") {
		w.locks = map[string]watched{}
	}
	for _, name := range member[[]string](m, "gone") {
		delete(w.locks, name)
	}
	for _, info := range each(m, "locks", decodeListed) {
		w.locks[info.Name] = watched{info, now}
	}
	w.unlisted, w.missing = member[int](m, "unlisted"), m.text("incomplete")
	w.partial = member[bool](m, "more") || m.err != nil
	notify(w.changed)
}

func (w *watcher) snapshot(now instant) *Snapshot {
	if w.partial {
		return nil
	}
	locks := make([]LockInfo, 0, len(w.locks))
	for _, lock := range w.locks {
		info := lock.info
		info.Holders, info.Waiters = aged(info.Holders, now-lock.seen), aged(info.Waiters, now-lock.seen)
		if info.Delay != nil {
			info.Delay = &Delay{info.Delay.Cause, maxOf(info.Delay.Left-(now-lock.seen), 0)}
		}
		locks = append(locks, info)
	}
	sort.Slice(locks, func(i, j int) bool { return locks[i].Name < locks[j].Name })
	return &Snapshot{locks, w.unlisted, w.missing}
}

func aged(parties []Party, by time.Duration) (copies []Party) {
	for _, party := range parties {
		party.Since, party.Taken = party.Since+by, append([]int(nil), party.Taken...)
		copies = append(copies, party)
	}
	return copies
}
