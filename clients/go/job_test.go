package distrilock

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"
)

func TestSequenceNumbersHoldInTheQueue(t *testing.T) {
	d := daemonFor(t)
	client, other := connected(t, Config{Server: d.tcp}), connected(t, Config{Server: d.tcp})
	held := must(other.Lock(background, "site", Sequence(2)))
	newer := queue(client, "site", Sequence(5))
	older := later(func() (*Lock, error) { return client.Lock(background, "site", Sequence(3)) })
	is(t, errorOf(client.TryLock(background, "site", Sequence(0))), ErrReplaced)
	is(t, errorOf(client.TryLock(background, "site", Sequence(2))), ErrBusy)
	check(held.Release())
	check(must(newer()).Release())
	is(t, errorOf(older()), ErrReplaced)
	check(must(client.Lock(background, "site", Sequence(5))).Release())
}

func TestAJobWaitsForItsResourceButNotForItsName(t *testing.T) {
	d := daemonFor(t)
	client, other := connected(t, Config{Server: d.tcp}), connected(t, Config{Server: d.tcp})
	job := func() (*Lock, error) {
		return client.LockAll(background, []string{"tape", "nightly"}, NoWait("nightly"), Resource("tape"))
	}
	tape, first := must(other.Lock(background, "tape")), later(job)
	eventually("it waits", func() bool { return must(other.Peek(background, "tape")).WaitersTotal > 0 })
	is(t, errorOf(job()), ErrBusy)
	equal(t, must(other.Peek(background, "nightly")).Holders[0].Reserved, true)
	check(tape.Release())
	held := must(first())
	check(held.SetStamp(background, 0))
	check(held.Release())
	for name, want := range map[string]bool{"nightly": true, "tape": false} {
		_, stamped, err := must(other.Lock(background, name)).Stamp(background)
		check(err)
		equal(t, stamped, want)
	}
}

func TestAResourceHasNoNumberAndReplacesNobody(t *testing.T) {
	client := connected(t, Config{Server: daemonFor(t).tcp})
	deploy := func(branch string, n uint64) *Lock {
		wanted := []Wanted{{Name: branch}, {Name: "pool", Slots: 2}}
		return must(client.LockEach(background, wanted, Resource("pool"), Replace(ReplaceAll), Sequence(n)))
	}
	main := deploy("main", 9)
	check(deploy("topic", 1).Release())
	check(main.Release())
}

// inCycle is the program of the next test.
func inCycle(client *Client) {
	fmt.Println()
	must(bufio.NewReader(os.Stdin).ReadString('\n'))
	check(client.Do(background, "a", func(context.Context) error { return nil }, Shared()))
	for _, names := range [][]string{{"c"}, {"b", "c"}} {
		if err := errorOf(client.LockAll(background, names)); !errors.Is(err, ErrDeadlock) {
			panic(fmt.Sprintf("%v: got %v", names, err))
		}
	}
}

func TestACycleThroughTheRunIsReported(t *testing.T) {
	d := daemonFor(t)
	other := connected(t, Config{Server: d.tcp})
	must(other.Lock(background, "c"))
	ctx, cancel := context.WithTimeout(background, testTimeout)
	defer cancel()
	command := exec.CommandContext(ctx, program("distrilock"), "run", "--shared", "a", os.Args[0])
	command.Env, command.Stderr = append(os.Environ(), "DISTRILOCK_SERVER="+d.tcp, underRunsVariable+"=cycle"), os.Stderr
	input, output := must(command.StdinPipe()), must(command.StdoutPipe())
	check(command.Start())
	must(bufio.NewReader(output).ReadString('\n'))
	waiter := queue(other, "a")
	must(fmt.Fprintln(input))
	check(command.Wait())
	must(waiter())
}

func TestWrongNumbersRolesAndTextsAreRefused(t *testing.T) {
	for _, option := range []Option{Sequence(1 << 53), Resource("c"), Resource("a", "b"), NoWait("c"), NoWait("b", "a")} {
		is(t, errorOf(newAcquireParams([]Wanted{{Name: "a"}, {Name: "b"}}, []Option{option})), ErrBadRequest)
	}
	is(t, errorOf(NameOfText("a\xff")), ErrBadName)
}
