// A program as one was written for the Go client of 6445cd9. DISTRILOCK_SERVER says where the
// daemon is.
package main

import (
	"context"
	"errors"
	"log"
	"os"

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
	check(os.Setenv("DISTRILOCK_NO_FAST_PATHS", "1"))
	client := must(distrilock.Connect(ctx))
	defer client.Close()

	// The second shared holder needs a further connection.
	first := must(client.Lock(ctx, "config", distrilock.Shared()))
	second := must(client.Lock(ctx, "config", distrilock.Shared()))
	check(second.Release())
	check(first.Release())

	check(client.Do(ctx, "nightly", func(ctx context.Context) error {
		select {
		case <-ctx.Done():
			return ctx.Err()
		default:
			return client.Do(ctx, "report", func(context.Context) error { return nil })
		}
	}))

	rigs := distrilock.Pool(1, distrilock.Labels{"board": "rpi4"}, "rig")
	_, err := client.LockAll(ctx, []string{"nightly", "rig"}, rigs)
	expect(errors.Is(err, distrilock.ErrMismatch), err)
}
