package distrilock

// A stop takes all locks of that daemon, on every connection. A program that sees it on one lock
// may end the work of any other early, so none of their releases may then pass for a success.

import (
	"sync"
	"sync/atomic"
)

// daemonKey identifies a daemon, at whichever of its addresses.
type daemonKey struct{ node, directoryID string }

var (
	// stopCount is how often a connection has shown a stop to the program.
	stopCount atomic.Uint64
	// latestStops has that count at each daemon's latest such stop.
	latestStops      = map[daemonKey]uint64{}
	latestStopsMutex sync.Mutex
)

// stopNotice is one connection's access to what the program knows of stops.
type stopNotice struct {
	daemon      daemonKey
	countBefore uint64      // stops up to this count were those of earlier processes of the daemon
	isStopping  atomic.Bool // the daemon has said so on this connection
	isListened  atomic.Bool // the program has the client's Done channel
	recording   sync.Once   // an old lock that is read again says nothing about the next process
}

// hear is called when the daemon says that it stops, before any lock is lost.
func (n *stopNotice) hear() {
	n.isStopping.Store(true)
	if n.isListened.Load() {
		n.record()
	}
}

// record is called before the program can learn of a loss. It does nothing unless the daemon stops.
func (n *stopNotice) record() {
	if !n.isStopping.Load() {
		return
	}
	n.recording.Do(func() {
		latestStopsMutex.Lock()
		defer latestStopsMutex.Unlock()
		latestStops[n.daemon] = stopCount.Add(1)
	})
}

// isSeen reports whether the program has learnt of the daemon's stop, through any connection.
func (n *stopNotice) isSeen() bool {
	if stopCount.Load() == n.countBefore {
		return false
	}
	latestStopsMutex.Lock()
	defer latestStopsMutex.Unlock()
	return latestStops[n.daemon] > n.countBefore
}
