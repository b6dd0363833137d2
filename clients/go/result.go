package distrilock

import (
	"sync"
	"sync/atomic"
)

// result is a future: goroutines wait for it, and only the first settle counts. Its zero value is
// ready for use.
type result struct {
	err       error // valid once it is settled
	isSettled atomic.Bool

	mutex   sync.Mutex
	channel chan struct{}
}

func (r *result) settle(err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.settled() {
		return
	}
	r.err = err
	r.isSettled.Store(true)
	if r.channel != nil {
		close(r.channel)
	}
}

func (r *result) settled() bool { return r.isSettled.Load() }

// done returns a channel that is closed once the result is settled.
func (r *result) done() <-chan struct{} {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.channel == nil {
		if r.channel = make(chan struct{}); r.settled() {
			close(r.channel)
		}
	}
	return r.channel
}

// await waits until the result is settled or cancelled is closed. It reports whether the result is
// there.
func (r *result) await(cancelled <-chan struct{}) bool {
	select {
	case <-r.done():
	case <-cancelled:
	}
	return r.settled()
}
