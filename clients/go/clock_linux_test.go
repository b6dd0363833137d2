package distrilock

import (
	"testing"
	"time"
)

func TestTheExactClockIsReadAfterAnyLeap(t *testing.T) {
	const us = time.Microsecond
	now, reads, pause := time.Unix(1000, 0), instant(0), instant(0)
	clock := extrapolated(func() time.Time { return now }, func() instant {
		now, reads = now.Add(pause), reads+1
		return reads * time.Hour
	})
	after := func(step time.Duration) instant {
		now = now.Add(step)
		return clock()
	}
	equal(t, after(0), time.Hour)
	equal(t, after(999*us), time.Hour+999*us)
	equal(t, after(us), 2*time.Hour)
	equal(t, after(-us), 3*time.Hour)
	pause = time.Second
	equal(t, after(time.Minute), 4*time.Hour)
	equal(t, after(us), 5*time.Hour)
}

func TestTheClockNeitherGoesBackNorStraysFromBoottime(t *testing.T) {
	clock, last := newClock(), instant(0)
	for i := 0; i < 20_000; i++ {
		before, _ := boottime()
		now := clock()
		if after, _ := boottime(); now < last || now < before-extrapolatedMax || now > after {
			t.Fatalf("got %v after %v, between %v and %v", now, last, before, after)
		}
		last = now
	}
}
