package distrilock

import "time"

const (
	// The rates of two hosts' clocks may differ by one part in this many.
	clockRate = 1000
	// A shorter silence cannot be told from a busy machine.
	silenceMin = 100 * time.Millisecond
	// This much of a file server's lease has to be left for a heartbeat and a slow answer.
	certainMin = 2 * time.Second
	// This many heartbeats fit into the time for which locks are certain.
	heartbeats = 4
	// The longest time that a daemon accepts in the request timing.
	announcedMax = 24 * time.Hour
	// The longest silence_max in client.toml. TCP gives up by itself not much later.
	outlastsMax = 10 * time.Minute
)

// timing says how long a client relies on its locks without hearing from the daemon. The
// inequalities are in docs/internals/mechanisms.md.
type timing struct {
	silenceMax    time.Duration
	stopWithin    time.Duration
	heartbeat     time.Duration
	extraStopTime time.Duration // by how much stopWithin exceeds what the daemon assumes
	tooSlow       error         // set if the lease leaves no time to hold locks; looking still works
	lockDelay     bool          // the daemon has one, and so knows the requests timing and stopping
}

var defaultTiming = timing{silenceMax: 20 * time.Second, stopWithin: 10 * time.Second, heartbeat: 5 * time.Second}

// fitTiming fits the times that the program wants to those in the reply to hello.
func fitTiming(config Config, welcome *message) (timing, error) {
	t := defaultTiming
	if config.SilenceMax > 0 {
		t.silenceMax = config.SilenceMax
	}
	if config.StopWithin > 0 {
		t.stopWithin = minOf(config.StopWithin, durationMax)
	}
	deadAfter, hasDeadAfter := welcome.span("dead_after_ms")
	stop, hasStop := welcome.span("stop_ms")
	validMin, hasValidMin := welcome.span("valid_ms_min")
	t.lockDelay = welcome.duration("lock_delay_ms") > 0
	if !hasDeadAfter || welcome.err != nil {
		return t, protocolError("the reply to hello lacks its times")
	}
	if hasStop && hasValidMin {
		if config.StopWithin == 0 {
			t.stopWithin = minOf(t.stopWithin, stop+validMin/2)
		}
		if fitting := stop + validMin - minOf(certainMin, validMin/2); t.stopWithin > fitting {
			t.tooSlow = failf(ErrTooSlow, "this program needs %v to stop its work, and the file server's lease allows %v "+
				"at most; lower Config.StopWithin, or raise the server's lease time", t.stopWithin, fitting)
		}
	}
	if hasStop {
		t.extraStopTime = maxOf(t.stopWithin-stop, 0)
	}
	left := deadAfter/(clockRate+1)*(clockRate-1) - t.stopWithin - time.Millisecond
	if left < silenceMin {
		return t, failf(ErrTooSlow, "the daemon gives up a silent client after %v, and this program needs %v to stop its "+
			"work; raise --dead-after of the daemon, or lower Config.StopWithin", deadAfter, t.stopWithin)
	}
	t.silenceMax = minOf(t.silenceMax, left)
	t.heartbeat = minOf(t.heartbeat, t.silenceMax/heartbeats)
	return t, nil
}

// outlasting shortens or extends fitted times, so that they outlast any shorter silence of the
// network as far as the daemon allows (docs/internals/decisions/0055).
func (t timing) outlasting(silence time.Duration, welcome *message) timing {
	left := func(member string) time.Duration {
		return welcome.duration(member)/(clockRate+1)*(clockRate-1) - t.stopWithin - time.Millisecond
	}
	// A heartbeat, the silence, TCP's last pause, and a margin.
	wanted := defaultTiming.heartbeat + silence + minOf(silence, 2*time.Minute)*9/8 + 2*time.Second
	// After a reset that this client does not see, only the lock delay keeps others out.
	covered := maxOf(left("lock_delay_ms"), defaultTiming.silenceMax)
	t.silenceMax = minOf(wanted, minOf(covered, left("dead_after_ms")))
	t.heartbeat = minOf(t.heartbeat, t.silenceMax/heartbeats)
	return t
}
