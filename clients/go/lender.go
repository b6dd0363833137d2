package distrilock

// This file has what the calls of Config.Do share: their queues, and the connections that hold
// nothing. Nothing stays here for longer than reuseTime after the last call.

import (
	"sync"
	"time"
)

// lenderIdleMax is how many idle connections the whole program keeps. It is more than a client
// keeps, since each lock takes one.
const lenderIdleMax = 64

var lender = connectionLender{groups: map[fullConfig]*callGroup{}}

type connectionLender struct {
	mutex  sync.Mutex
	groups map[fullConfig]*callGroup
	idle   []*idleLoan // the one that was used last is last
}

// callGroup is the calls with equal settings that do not have their lock yet.
type callGroup struct {
	queues *queues
	calls  int
}

// idleLoan is a client that waits for its next call, until its timer closes it.
type idleLoan struct {
	client *Client
	expiry *time.Timer
}

// enter returns the queues for these settings. Call leave when the wait is over.
func (l *connectionLender) enter(full fullConfig) *queues {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	group := l.groups[full]
	if group == nil {
		group = &callGroup{queues: newQueues()}
		l.groups[full] = group
	}
	group.calls++
	return group.queues
}

func (l *connectionLender) leave(full fullConfig) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	group := l.groups[full]
	group.calls--
	if group.calls == 0 {
		delete(l.groups, full)
	}
}

// take returns an idle client with these settings, or nil. Its connection may have ended unnoticed.
func (l *connectionLender) take(full fullConfig) *Client {
	if !hasFastPaths() {
		return nil
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for i := len(l.idle) - 1; i >= 0; i-- {
		loan := l.idle[i]
		if *loan.client.lentFor == full && loan.client.main.reusableFor() > 0 && loan.expiry.Stop() {
			l.remove(loan)
			return loan.client
		}
	}
	return nil
}

// keep reports whether it has kept a client whose call is over. The rules are those of keepIdle.
func (l *connectionLender) keep(client *Client, a *acquireParams) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	left := client.main.reusableFor()
	if !client.main.mayLinger() {
		if l.groups[*client.lentFor] == nil || l.countIdle(*client.lentFor) >= spareMax {
			return false
		}
		left = minOf(left, spareTime)
	}
	if a.replace != "" || len(l.idle) >= lenderIdleMax || left <= 0 || !hasFastPaths() {
		return false
	}
	loan := &idleLoan{client: client}
	loan.expiry = time.AfterFunc(left, func() {
		l.mutex.Lock()
		l.remove(loan)
		l.mutex.Unlock()
		closeAll(client.main)
	})
	l.idle = append(l.idle, loan)
	return true
}

func (l *connectionLender) countIdle(full fullConfig) (count int) {
	for _, loan := range l.idle {
		if *loan.client.lentFor == full {
			count++
		}
	}
	return count
}

func (l *connectionLender) remove(loan *idleLoan) {
	last := len(l.idle) - 1
	for i := last; i >= 0; i-- {
		if l.idle[i] == loan {
			copy(l.idle[i:], l.idle[i+1:])
			l.idle[last] = nil
			l.idle = l.idle[:last]
			return
		}
	}
}
