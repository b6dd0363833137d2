package distrilock

// This file has the calls that need no client. They queue as those of a client do, and each one
// that has its turn borrows a connection for itself alone (lender.go).

import (
	"context"
	"errors"
	"time"
)

var errSilent = errors.New("the daemon does not answer")

// Do is short for [Config.Do] with no settings.
func Do(ctx context.Context, name string, work func(context.Context) error, options ...Option) error {
	return Config{}.Do(ctx, name, work, options...)
}

// Do waits for a lock and calls work, as [Client.Do] does, but needs no client. The context of work
// is cancelled if the lock is lost, and work has to stop then: nothing else stops it.
//
// Each lock has a connection of its own, so a kick ends only that lock, and the next call works as
// soon as a daemon answers. While none does, calls fail with [ErrConnect]. Calls with equal
// settings reuse connections, and queue in the program if they want the same name.
//
// Pass the context of work to the calls that it makes. One that would wait without a limit for the
// work's own lock then fails with [ErrDeadlock].
func (config Config) Do(ctx context.Context, name string, work func(context.Context) error, options ...Option) error {
	lock, err := config.acquire(ctx, name, options)
	if err != nil {
		return err
	}
	return lock.do(ctx, work)
}

func (config Config) acquire(ctx context.Context, name string, options []Option) (*Lock, error) {
	a, err := newAcquireParams([]Wanted{{Name: name}}, options)
	if err != nil {
		return nil, err
	}
	if a.sameConnection {
		return nil, failf(ErrBadRequest, "the option SameConnection needs a client; call Connect, and the client's Do")
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	full, err := config.complete()
	if err != nil {
		return nil, failf(ErrConfig, "%v", err)
	}
	k := &call{full: &full, server: full.config.Server, params: a, parent: ctx}
	if k.server == "" {
		k.server = "this host's daemon"
	}
	if isUnderLock(ctx, name) {
		// The calls in the common queue may be waiting for this one's work. It could never have its
		// turn there, and so would not learn from a daemon whether the two locks are the same.
		k.queues = newQueues()
	} else {
		k.queues = lender.enter(full)
		defer lender.leave(full)
	}
	return k.run(ctx)
}

// isUnderLock reports whether ctx descends from that of a lock with this name, at whichever daemon.
func isUnderLock(ctx context.Context, name string) bool {
	for lock := FromContext(ctx); lock != nil; lock = FromContext(lock.parent) {
		if contains(lock.claim.params.names, name) {
			return true
		}
	}
	return false
}

// requestAlone asks on an idle connection, or on a new one if there is none that works.
func (k *call) requestAlone(t *queueEntry) (*Lock, error) {
	var idle *Client
	if t.params.isRepeatable() {
		idle = lender.take(*k.full)
	}
	if idle == nil {
		return k.requestOnNew(t, nil)
	}
	replies, began := idle.main.replies(), time.Now()
	probe := time.AfterFunc(probeInterval, func() { idle.endIfSilent(replies) })
	lock, err := k.requestOnBorrowed(idle, t)
	probe.Stop()
	switch {
	case errors.Is(err, errSilent):
		return k.requestOnNew(t, &idle.server)
	case isStale(err, time.Since(began), idle.main.replies() != replies):
		return k.requestOnNew(t, nil)
	}
	return lock, err
}

// endIfSilent gives a reused connection as much time for its next reply as a new one would have.
func (c *Client) endIfSilent(repliesBefore uint64) {
	ctx, cancel := context.WithTimeout(context.Background(), c.dialer.config.ConnectTimeout)
	defer cancel()
	_, _ = ask(ctx, c.main, nil, object{"op": "ping"}, (*message).ok) // Any reply will do.
	c.main.with(func(s *session) {
		if s.requests.replies == repliesBefore {
			s.end(errSilent, 0)
		}
	})
}

// requestOnNew connects first. It leaves out a server that has just been found silent.
func (k *call) requestOnNew(t *queueEntry, silent *server) (*Lock, error) {
	client, err := k.full.connect(k.ctx, silent)
	if err == nil {
		return k.requestOnBorrowed(client, t)
	}
	if k.ctx.Err() != nil {
		return nil, k.ctx.Err()
	}
	if !errors.As(err, new(*RefusedError)) {
		// Otherwise each queued call would wait for the same servers, one call after another.
		k.queues.leave(t, err, func(other *queueEntry) bool { return other.number <= t.callsAtAdmission })
	}
	return nil, err
}

// connect returns a client that goes to the lender when its lock is released.
func (full *fullConfig) connect(ctx context.Context, silent *server) (*Client, error) {
	d, err := full.dialer()
	if err != nil {
		return nil, failf(ErrConfig, "%v", err)
	}
	var servers []server
	for _, to := range d.servers {
		if silent == nil || to != *silent {
			servers = append(servers, to)
		}
	}
	if len(servers) == 0 {
		return nil, failf(ErrConnect, "%v: no answer within %v; check that the daemon runs", *silent, d.config.ConnectTimeout)
	}
	client, err := d.connect(ctx, servers)
	if err != nil {
		return nil, err
	}
	client.lentFor = full
	return client, nil
}

// requestOnBorrowed leaves the client to the lock. If there is none, it returns or ends the client.
func (k *call) requestOnBorrowed(client *Client, t *queueEntry) (*Lock, error) {
	k.borrow(client)
	err := refuseNested(k.parent, client.Daemon(), t.params)
	if err == nil {
		var lock *Lock
		if lock, err = k.requestOn(client.main, t); err == nil {
			return lock, nil
		}
	}
	k.borrow(nil)
	if !errors.Is(err, ErrBusy) || !lender.keep(client, t.params) {
		client.main.end(ErrClosed)
		client.main.awaitBye()
	}
	return nil, err
}

// borrow records which client the call has, or that it has none.
func (k *call) borrow(client *Client) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.client = client
	k.connection = nil
	if client != nil {
		k.connection = client.main
	}
}
