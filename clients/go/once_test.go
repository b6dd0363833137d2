package distrilock

import (
	"context"
	"errors"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// Two jobs share the name tape. Each runs once, and gets what it serves.
func TestJobsThatShareANameHaveTheirOwnRecords(t *testing.T) {
	config := Config{Server: daemonFor(t).tcp}
	served := ""
	for _, name := range []string{"db-shop", "db-crm", "db-shop", "db-crm"} {
		must(config.Once(background, Job{Names: []string{name, "tape"}, Key: "v1"}, func(_ context.Context, period string) error {
			served += name + ":" + period + " "
			return nil
		}))
	}
	equal(t, served, "db-shop:v1 db-crm:v1 ")
}

// A daily job serves the local date.
func TestADailyJobServesTheLocalDate(t *testing.T) {
	const layout = "2006-01-02"
	before, served := time.Now().Format(layout), ""
	must(Config{Server: daemonFor(t).tcp}.Once(background, Job{Names: []string{"a"}, Per: Day}, func(_ context.Context, period string) error {
		served = period
		return nil
	}))
	equal(t, served == before || served == time.Now().Format(layout), true)
}

// Work that returns nil because its context has ended is no success, so the job stays due.
func TestACancelledRunLeavesTheJobDue(t *testing.T) {
	config, job := Config{Server: daemonFor(t).tcp}, Job{Names: []string{"a"}, Key: "v1", Success: true}
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	ran, err := config.Once(ctx, job, func(context.Context, string) error {
		cancel()
		return nil
	})
	equal(t, ran, true)
	is(t, err, context.Canceled)
	equal(t, must(config.Once(background, job, func(context.Context, string) error { return nil })), true)
}

// Work that panics or ends its goroutine is no success, so the job stays due.
func TestWorkThatDoesNotReturnLeavesTheJobDue(t *testing.T) {
	config := Config{Server: daemonFor(t).tcp}
	for name, end := range map[string]func(){"panic": func() { panic("halfway") }, "exit": runtime.Goexit} {
		end, job := end, Job{Names: []string{name}, Key: "v1", Join: true}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			defer func() { _ = recover() }()
			_, err := config.Once(background, job, func(context.Context, string) error {
				end()
				return nil
			})
			t.Errorf("Once has returned: %v", err)
		}()
		<-ended
		equal(t, must(config.Once(background, job, func(context.Context, string) error { return nil })), true)
	}
}

// Work that never looks at its own lock may have ended early all the same, so the job stays due.
func TestWorkThatSeesAStopOnAnotherLockLeavesTheJobDue(t *testing.T) {
	d := daemonFor(t, slowDeadAfter)
	config, job := Config{Server: d.tcp, StopWithin: slowStopWithin}, Job{Names: []string{"a"}, Key: "v1", Success: true}
	other := must(connected(t, config).Lock(background, "b"))
	_, err := config.Once(background, job, func(ctx context.Context, _ string) error {
		check(d.process.Process.Signal(syscall.SIGTERM))
		<-FromContext(ctx).gone.done() // The program learns nothing by this.
		<-other.Context().Done()
		return nil
	})
	is(t, err, ErrRevoked)
	is(t, other.Release(), ErrRevoked)
	check(d.process.Wait())
	d.run()
	equal(t, must(config.Once(background, job, func(context.Context, string) error { return nil })), true)
}

// The work has given up a request for a stamp. The daemon would refuse the end until it has answered.
func TestTheEndOfARunWaitsForAnAbandonedStamp(t *testing.T) {
	config, job := Config{Server: daemonFor(t).tcp}, Job{Names: []string{"a"}, Key: "v1"}
	var isAnswered atomic.Bool
	must(config.Once(background, job, func(ctx context.Context, _ string) error {
		semaphore := FromContext(ctx).stampSemaphore()
		semaphore <- struct{}{}
		time.AfterFunc(300*time.Millisecond, func() {
			isAnswered.Store(true)
			<-semaphore
		})
		return nil
	}))
	equal(t, isAnswered.Load(), true)
}

// The lock is busy and the job is due, so the call fails at once.
func TestARunWithANegativeWaitDoesNotWait(t *testing.T) {
	d := daemonFor(t)
	must(d.client(t).Lock(background, "a"))
	ctx, cancel := context.WithTimeout(background, testTimeout/2)
	defer cancel()
	is(t, errorOf(Config{Server: d.tcp}.Once(ctx, Job{Names: []string{"a"}, Key: "v1", Wait: -1}, nil)), ErrBusy)
}

// A job says what it serves in exactly one way, and its times have a unit.
func TestAWrongJobIsRefusedBeforeConnecting(t *testing.T) {
	names := []string{"a"}
	for _, job := range []Job{{Per: Day}, {Names: names}, {Names: names, Per: Day, Key: "v1"}, {Names: names, Every: 60}} {
		_, err := Config{Server: "unix:/nonexistent"}.Once(background, job, nil)
		is(t, err, ErrBadRequest)
	}
}

// A leader that waits ends with its context. One that leads returns the error of its work, even if
// that is the loss of another lock.
func TestALeaderEndsWithItsContextOrItsWork(t *testing.T) {
	d := daemonFor(t)
	config, rival := Config{Server: d.tcp}, d.client(t)
	held := must(rival.Lock(background, "a"))
	ctx, cancel := context.WithCancel(background)
	ended := make(chan error)
	go func() { ended <- config.Lead(ctx, "a", func(context.Context) error { return errors.New("it leads") }) }()
	eventually("it waits", func() bool { return must(rival.Peek(background, "a")).WaitersTotal == 1 })
	cancel()
	is(t, <-ended, context.Canceled)
	check(held.Release())
	is(t, config.Lead(background, "a", func(context.Context) error { return ErrLost }), ErrLost)
}

// No further attempt would fix a setting, or an option that a leader cannot have.
func TestALeaderReturnsMistakes(t *testing.T) {
	ctx, cancel := context.WithTimeout(background, testTimeout/2)
	defer cancel()
	is(t, Config{Server: "junk://db1"}.Lead(ctx, "a", noWork), ErrConfig)
	is(t, Lead(ctx, "a", noWork, Replace(ReplaceWaiting)), ErrBadRequest)
}
