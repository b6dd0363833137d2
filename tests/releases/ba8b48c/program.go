// A program as one was written for the Go client of ba8b48c. DISTRILOCK_SERVER says where the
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
	client := must(distrilock.Connect(ctx))
	defer client.Close()
	must(client.SettingsOf(ctx, "rig"))
	pause := distrilock.Pause{Reason: "mine"}
	_, err := client.Configure(ctx, distrilock.Reserve("rig", pause, "me"), distrilock.LiftPause("rig", pause),
		distrilock.SetFixedOrder("rig", true), distrilock.SetPauseAfter("rig", 3))
	expect(errors.Is(err, distrilock.ErrDenied), err)
	board, other := distrilock.Selector{}.Among("rig1"), distrilock.Selector{}.Except("rig1")
	_, err = client.Lock(ctx, "rig", distrilock.PoolOf("rig", board, other))
	expect(errors.Is(err, distrilock.ErrMismatch), err)

	held := must(client.Lock(ctx, "deploy"))
	check(held.Report(ctx, 1))
	check(held.Release())
	_, err = client.History(ctx, distrilock.HistoryQuery{Age: 24 * time.Hour, ByMember: true})
	expect(errors.Is(err, distrilock.ErrIncomplete), err)
}
