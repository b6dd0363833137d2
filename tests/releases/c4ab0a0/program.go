// A program as one was written for the Go client of c4ab0a0. DISTRILOCK_SERVER says where the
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

func expect(holds bool, found any) {
	if !holds {
		log.Panicf("unexpected: %+v", found)
	}
}

func main() {
	var served []string
	migration := distrilock.Job{Names: []string{"migrate"}, Key: "v42", Join: true}
	for _, isDue := range []bool{true, false} {
		ran, err := distrilock.Once(ctx, migration, func(_ context.Context, period string) error {
			served = append(served, period)
			return nil
		})
		expect(err == nil && ran == isDue, err)
	}
	expect(len(served) == 1 && served[0] == "v42", served)

	// A run that fails leaves the job due.
	failure := errors.New("it fails")
	report := distrilock.Job{Names: []string{"report"}, Every: 20 * time.Hour, Success: true}
	_, err := distrilock.Once(ctx, report, func(context.Context, string) error { return failure })
	expect(errors.Is(err, failure), err)
	ran, err := distrilock.Once(ctx, report, func(context.Context, string) error { return nil })
	expect(err == nil && ran, err)

	err = distrilock.Lead(ctx, "scheduler", func(context.Context) error { return nil })
	expect(err == nil, err)
}
