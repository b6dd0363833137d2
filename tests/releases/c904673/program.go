// A program as one was written for the Go client of c904673. DISTRILOCK_SERVER says where the
// daemon is.
package main

import (
	"context"
	"errors"
	"log"
	"time"

	distrilock "example.com/distrilock/clients/go"
)

var ctx = context.Background()

func check(err error) { expect(err == nil, err) }

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(holds bool, found any) {
	if !holds {
		log.Panicf("unexpected: %+v", found)
	}
}

func main() {
	client, other := must(distrilock.Connect(ctx)), must(distrilock.Connect(ctx))
	defer client.Close()
	defer other.Close()
	expect(len(must(client.Settings(ctx))) == 0, "settings")
	_, err := client.Configure(ctx, distrilock.SetSize("rig", 8))
	expect(errors.Is(err, distrilock.ErrDenied), err)
	_, err = client.Lock(ctx, "rig", distrilock.Pool(1, distrilock.Labels{"board": "rpi4"}))
	expect(errors.Is(err, distrilock.ErrMismatch), err)

	job := []string{"deploy", "gpu"}
	held := must(client.LockAll(ctx, job, distrilock.Resource("gpu"), distrilock.Sequence(42)))
	expect(len(held.Members()) == 0, held.Members())
	_, err = other.LockAll(ctx, job, distrilock.NoWait("deploy"))
	expect(errors.Is(err, distrilock.ErrBusy) && !errors.Is(err, distrilock.ErrPaused), err)
	check(held.Release())
	_, err = other.Lock(ctx, "deploy", distrilock.Sequence(41))
	expect(errors.Is(err, distrilock.ErrReplaced), err)
	check(must(other.Lock(ctx, "gpu", distrilock.Sequence(1))).Release())
	_, err = client.History(ctx, distrilock.HistoryQuery{Age: 24 * time.Hour})
	expect(errors.Is(err, distrilock.ErrIncomplete), err)
}
