package distrilock

import (
	"context"
	"errors"
	"log"
	"time"
)

// A leader connects again after a pause that doubles until it has the lock.
const (
	leadPauseFirst = time.Second
	leadPauseMax   = 8 * time.Second
)

// permanentKinds are mistakes of the program or of its settings, which no retry would fix.
var permanentKinds = []error{ErrConfig, ErrBadName, ErrBadRequest, ErrDenied, ErrDeadlock, ErrMismatch, ErrTooSlow}

// Lead is short for [Config.Lead] with no settings.
func Lead(ctx context.Context, name string, work func(context.Context) error, options ...Option) error {
	return Config{}.Lead(ctx, name, work, options...)
}

// Lead waits for a lock and calls work, as [Client.Do] does. If the lock is lost, the context of
// work ends. Once work has returned, Lead connects and waits again, as distrilock elect does.
//
// Lead returns when ctx has ended and work has returned. If work returns while the lock is held,
// Lead releases it and returns the same. An unreachable daemon is tried for ever, and the package
// log says why. Mistakes are returned, such as a wrong name or a denied token.
func (config Config) Lead(ctx context.Context, name string, work func(context.Context) error, options ...Option) error {
	params, err := newAcquireParams([]Wanted{{Name: name}}, options)
	if err != nil {
		return err
	}
	if params.wait != nil || params.replace != "" || params.sequence != nil {
		return failf(ErrBadRequest, "a leader has none of the options Wait, Replace and Sequence")
	}
	pause, logged := leadPauseFirst, ""
	for {
		lock, err := config.serveTerm(ctx, name, work, options)
		if lock != nil {
			// While the lock is held, any error is the work's, even the loss of another lock.
			if lock.Release() == nil {
				return err
			}
			pause, logged = leadPauseFirst, ""
		} else if isPermanent(err) {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		// An outage takes one line, however long it lasts.
		if err.Error() != logged {
			logged = err.Error()
			log.Printf("distrilock: waiting for the lock %s again: %s", name, logged)
		}
		timer := time.NewTimer(pause)
		select {
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		case <-timer.C:
		}
		pause = minOf(2*pause, leadPauseMax)
	}
}

// serveTerm connects, and does the work under the lock. It returns the released lock, if there was
// one.
func (config Config) serveTerm(ctx context.Context, name string, work func(context.Context) error, options []Option) (*Lock, error) {
	client, err := config.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	lock, err := client.acquire(ctx, ctx, []Wanted{{Name: name}}, options)
	if err != nil {
		return nil, err
	}
	return lock, lock.do(ctx, work)
}

func isPermanent(err error) bool {
	for _, kind := range permanentKinds {
		if errors.Is(err, kind) {
			return true
		}
	}
	return false
}
