package distrilock

import "time"

const (
	probeInterval = 250 * time.Millisecond
	// A call that is overdue ends after this many intervals without a reply, which is within 2
	// seconds. Intervals are counted, not measured, so that a pause of this process counts as one.
	silentIntervalsMax = 7
)

// watchSilence runs from one interval after the limit of a wait until the call ends. It
// distinguishes a frozen daemon from one that waits for its file server: that one still answers a
// ping.
func (k *call) watchSilence() {
	var watched *connection
	var replies uint64
	for silent := 1; ; silent++ {
		k.mutex.Lock()
		c := k.connection
		k.mutex.Unlock()
		// A call without a client has no connection until a daemon has answered.
		if c != nil {
			c.with(func(s *session) {
				if c == watched && s.requests.replies != replies {
					silent = 0
				} else {
					s.heartbeat()
				}
				watched, replies = c, s.requests.replies
			})
		}
		if silent == silentIntervalsMax {
			const text = "the daemon does not answer, so the lock was not acquired; check that the daemon runs"
			k.abort(&RefusedError{k.server, "timeout", text, k.params.names[0]})
			return
		}
		if !k.sleep(probeInterval) {
			return
		}
	}
}

// sleep reports whether the call still waits afterwards.
func (k *call) sleep(span time.Duration) bool {
	timer := time.NewTimer(span)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-k.ctx.Done():
		return false
	}
}
