package distrilock

import (
	"context"
	"time"
)

// stampAgeMax, some 49 days, is the highest age that the protocol can set.
const stampAgeMax = (1<<32 - 2) * time.Millisecond

// Run is a run of a job, for [Lock.Record] and in a [LockInfo].
type Run struct {
	Age    time.Duration // how long ago it began
	Period time.Duration // the time between runs, for display; 0 if it is not known
	Ended  bool          // whether Status and Took apply
	Status int           // its exit status, 0 to 255
	Took   time.Duration // how long it took; for Record, 0 means Age
	Host   string        // where it ran; Record names this host itself

	// ShowOnly makes Record leave the stamp as it is, as for a failed run that is to be repeated.
	ShowOnly bool
}

// Stamp returns how long ago the lock's name was stamped, on whichever host, and whether it ever
// was. A stamp outlives the lock and the daemon. Of several names, stamps concern the first that
// is not a [Resource]. Jobs that share that name share its stamp; [Once] keeps them apart.
func (l *Lock) Stamp(ctx context.Context) (age time.Duration, stamped bool, err error) {
	return l.stamp(ctx, object{})
}

// SetStamp sets the stamp to that long ago, 49 days at most; 0 means now.
func (l *Lock) SetStamp(ctx context.Context, age time.Duration) error {
	return l.setStamp(ctx, age, object{})
}

// Record sets the stamp to the beginning of a run, and shows others that it has begun or how it has
// ended. Daemons up to release 0.3 refuse it with [ErrBadRequest].
func (l *Lock) Record(ctx context.Context, run Run) error {
	request := object{"status": nil}
	if run.Ended {
		if request["status"] = run.Status; run.Took > 0 {
			request["took_ms"] = toMS(run.Took)
		}
	} else if run.Status != 0 || run.Took != 0 {
		return failf(ErrBadRequest, "only a run that has ended has Status and Took; set Ended")
	}
	if run.Period > 0 {
		request["period_ms"] = toMS(run.Period)
	}
	if run.ShowOnly {
		request["counts"] = false
	}
	return l.setStamp(ctx, run.Age, request)
}

func (l *Lock) setStamp(ctx context.Context, age time.Duration, request object) error {
	if age < 0 || age > stampAgeMax {
		return failf(ErrBadRequest, "the age of a stamp is from 0 to 49 days, not %v", age)
	}
	request["age_ms"] = toMS(age)
	_, _, err := l.stamp(ctx, request)
	return err
}

func (l *Lock) stamp(ctx context.Context, request object) (time.Duration, bool, error) {
	request["op"], request["lock"] = "stamp", l.claim.params.firstOwnName()
	var age *uint64
	answer, semaphore := new(result), l.stampSemaphore()
	// The semaphore is held until the daemon replies, even if the caller has stopped waiting.
	go func() {
		select {
		case semaphore <- struct{}{}:
			defer func() { <-semaphore }()
		case <-ctx.Done():
		}
		if ctx.Err() == nil {
			var err error
			age, err = askAbout(valuesOnly{ctx}, l, request, func(m *message) *uint64 { return member[*uint64](m, "age_ms") })
			answer.settle(err)
		}
	}()
	select {
	case <-answer.done():
	case <-ctx.Done():
		if gone := l.Err(); gone != nil {
			return 0, false, gone
		}
		return 0, false, ctx.Err()
	}
	if answer.err != nil || age == nil {
		return 0, false, answer.err
	}
	return fromMS(*age), true, nil
}

func decodeRun(m *message) Run {
	return Run{
		Age: m.duration("age_ms"), Period: m.duration("period_ms"), Ended: m.has("status"),
		Status: member[int](m, "status"), Took: m.duration("took_ms"), Host: m.text("host"),
	}
}
