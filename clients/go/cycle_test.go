package distrilock

import (
	"context"
	"testing"
	"time"
)

// askingAgain returns once the daemon has refused a call several times.
func askingAgain(client *Client, call func() (*Lock, error)) func() (*Lock, error) {
	before, waiter := client.main.replies(), later(call)
	eventually("it asks again", func() bool { return client.main.replies() >= before+3 })
	return waiter
}

func TestACycleThatLastsIsReportedWithAnyContext(t *testing.T) {
	d := daemonFor(t)
	a, b := d.client(t), d.client(t)
	must(a.Lock(background, "x"))
	y := must(b.Lock(background, "y"))
	forY := queue(a, "y")
	is(t, errorOf(b.Lock(background, "x")), ErrDeadlock)
	check(y.Release())
	must(forY())
}

// LockAll has a and waits for b, whose holder asks for a.
func TestARealCycleIsFoundBehindSeveralNames(t *testing.T) {
	client := daemonFor(t).client(t)
	b := must(client.Lock(background, "b"))
	both := later(func() (*Lock, error) { return client.LockAll(background, []string{"a", "b"}) })
	eventually("it waits for b", func() bool { return must(client.Peek(background, "b")).WaitersTotal > 0 })
	ctx, cancel := context.WithTimeout(b.Context(), testTimeout)
	defer cancel()
	is(t, errorOf(client.Lock(ctx, "a")), ErrDeadlock)
	check(b.Release())
	must(both())
}

// The first call waits on a connection that holds nothing, so the daemon sees no cycle in it.
func TestARealCycleIsFoundBehindACallOnAnotherConnection(t *testing.T) {
	d := daemonFor(t)
	a, b := d.client(t), d.client(t)
	y, first := must(b.Lock(background, "y")), must(b.Lock(background, "x"))
	forX := queue(a, "x")
	unrelated := queue(b, "x")
	check(first.Release())
	x := must(forX())
	forY := queue(a, "y")
	ctx, cancel := context.WithTimeout(y.Context(), testTimeout)
	defer cancel()
	is(t, errorOf(b.Lock(ctx, "x")), ErrDeadlock)
	check(y.Release())
	must(forY())
	check(x.Release())
	must(unrelated())
}

// Each client does long work under one lock, while another goroutine waits for that of the other.
func TestLongWorkOfOtherGoroutinesIsNoDeadlock(t *testing.T) {
	d := daemonFor(t)
	a, b := d.client(t), d.client(t)
	done := make(chan struct{})
	do := func(client *Client, name string) func() (*Lock, error) {
		return later(func() (*Lock, error) {
			return nil, client.Do(background, name, func(context.Context) error { <-done; return nil })
		})
	}
	calls := []func() (*Lock, error){do(a, "x"), do(b, "y")}
	eventually("both hold", func() bool { return len(must(a.List(background))) == 2 })
	calls = append(calls, do(a, "y"), do(b, "x"))
	time.Sleep(cycleLastsAfter + 4*cyclePauseMax)
	close(done)
	for _, call := range calls {
		must(call())
	}
}

func TestACycleInsideDoIsReportedWithAnyContext(t *testing.T) {
	d := daemonFor(t)
	a, b := d.client(t), d.client(t)
	must(a.Lock(background, "x"))
	is(t, b.Do(background, "y", func(context.Context) error {
		queue(a, "y")
		return errorOf(b.Lock(background, "x"))
	}), ErrDeadlock)
}
