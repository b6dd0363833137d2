package distrilock

// The library cannot stop a program's work. So it logs an error if the program keeps a lost lock
// beyond its stop time, and beyond the time that a revocation has promised.

import (
	"log"
	"strings"
)

// stoppingClaim is a lost claim whose stop time has not ended.
type stoppingClaim struct {
	claim  *claim
	stopBy instant
}

func (s *session) startStopTime(c *claim) {
	s.stopping = append(s.stopping, stoppingClaim{c, maxOf(s.now+s.timing.stopWithin, s.state.stoppedBy)})
}

// takeOverdue returns, once each, the claims that the program still has after their stop time.
func (s *session) takeOverdue() (overdue []*claim) {
	for len(s.stopping) > 0 && s.now >= s.stopping[0].stopBy {
		if c := s.stopping[0].claim; s.held[c] {
			overdue = append(overdue, c)
		}
		s.stopping = s.stopping[1:]
	}
	return overdue
}

// logOverdue is called under the connection's mutex, and the log may block.
func logOverdue(claims []*claim) {
	for _, c := range claims {
		go log.Printf("distrilock: error: the lock %s is lost and its stop time is over, so this program may be working "+
			"beside the next holder; stop the work when the lock's context ends, and then release the lock (%v)",
			strings.Join(c.params.names, ","), c.lost)
	}
}
