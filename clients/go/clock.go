package distrilock

import "time"

// moment is a reading of a connection's clock.
type moment = time.Duration

const (
	// never is later than every deadline, and leaves room to add to it.
	never moment = 1 << 62
	// spanMax, some 36 years, caps the times that others name, so that sums do not overflow.
	spanMax time.Duration = 1 << 60
)

// portableClock is the monotonic clock, plus the leaps of the wall clock: the host may have slept.
// Setting the wall clock can thus end a lock early, but never late. It is not for concurrent use.
func portableClock() func() moment {
	const jitter = 20 * time.Millisecond
	last, total := time.Now(), moment(0)
	return func() moment {
		now := time.Now()
		step := now.Sub(last)
		if wall := now.Round(0).Sub(last.Round(0)); wall > step+jitter {
			step = wall
		}
		last, total = now, total+step
		return total
	}
}

func least(a, b time.Duration) time.Duration {
	if a < b {
		return a
	}
	return b
}

func most(a, b time.Duration) time.Duration {
	if a > b {
		return a
	}
	return b
}

func fromMS(ms uint64) time.Duration {
	if ms > uint64(spanMax.Milliseconds()) {
		return spanMax
	}
	return time.Duration(ms) * time.Millisecond
}

// toMS rounds up, so that a short wait is still a wait.
func toMS(span time.Duration) int64 {
	return (least(most(span, 0), spanMax) + time.Millisecond - 1).Milliseconds()
}
