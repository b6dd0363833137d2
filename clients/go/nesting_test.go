package distrilock

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"
)

const underRunsVariable = "TEST_UNDER_RUNS"

// underRuns takes the place of the tests if that variable is set.
func underRuns() {
	client := must(Connect(background))
	defer client.Close()
	if os.Getenv(underRunsVariable) == "cycle" {
		inCycle(client)
		return
	}
	for _, call := range []struct {
		name    string
		options []Option
		want    error
	}{
		{"inner", nil, ErrDeadlock}, {"outer", nil, ErrDeadlock}, {"outer", []Option{Shared()}, nil},
		{"gpu", []Option{Slots(2), Take(2)}, ErrDeadlock}, {"gpu", []Option{Slots(2)}, nil},
		{"inner", []Option{Wait(time.Millisecond)}, ErrTimeout},
	} {
		inParallel(20, func(int) {
			for _, do := range []func(context.Context, string, func(context.Context) error, ...Option) error{client.Do, Do} {
				if err := do(background, call.name, noWork, call.options...); !errors.Is(err, call.want) {
					panic(fmt.Sprintf("%s: got %v, want %v", call.name, err, call.want))
				}
			}
		})
	}
}

func TestAWaitForTheLockOfTheRunAroundTheProgramIsRefused(t *testing.T) {
	d, run := daemonFor(t), program("distrilock")
	command := exec.Command(run, "run", "--shared", "outer", run, "run", "--slots", "2", "gpu", run, "run", "inner", os.Args[0])
	command.Env = append(os.Environ(), "DISTRILOCK_SERVER="+d.tcp, underRunsVariable+"=1")
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
}
