package distrilock

import (
	"syscall"
	"time"
	"unsafe"
)

// Some sandboxes lack the clock.
var _, hasBoottime = boottime()

func boottime() (instant, bool) {
	const clockBoottime = 7 // clock_gettime(2)
	var now syscall.Timespec
	_, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockBoottime, uintptr(unsafe.Pointer(&now)), 0)
	return instant(now.Nano()), errno == 0
}

// newClock returns a clock that goes on while the host sleeps, unlike that of the package time.
func newClock() func() instant {
	if !hasBoottime {
		return portableClock()
	}
	return extrapolated(time.Now, func() instant {
		now, ok := boottime()
		if !ok {
			return never // Without a clock, no lock can be relied on.
		}
		return now
	})
}

// extrapolatedMax is how long a reading of CLOCK_BOOTTIME is used.
const extrapolatedMax = time.Millisecond

// extrapolated spares most calls of a clock that needs a system call. A sleep of the host advances
// the wall clock too, so there was none while both clocks of the package time have hardly moved.
// The result is never ahead of the exact clock. It is not for concurrent use.
func extrapolated(cheap func() time.Time, exact func() instant) func() instant {
	var reading instant
	var before, after time.Time // The process may be paused between them.
	isShort := func(span time.Duration) bool { return 0 < span && span < extrapolatedMax }
	return func() instant {
		now := cheap()
		if isShort(now.Sub(before)) && isShort(time.Duration(now.UnixNano()-before.UnixNano())) {
			return reading + now.Sub(after)
		}
		before, reading, after = now, exact(), cheap()
		return reading
	}
}
