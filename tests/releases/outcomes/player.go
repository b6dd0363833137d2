// Plays the steps of library.sh.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sort"
	"strings"
	"time"

	distrilock "example.com/distrilock/clients/go"
)

var options = map[string][]distrilock.Option{
	"try":      {distrilock.Wait(0)},
	"limit":    {distrilock.Wait(50 * time.Millisecond)},
	"long":     {distrilock.Wait(50 * time.Second)},
	"shared":   {distrilock.Shared()},
	"slots":    {distrilock.Slots(3)},
	"take":     {distrilock.Slots(3), distrilock.Take(2)},
	"fence":    {distrilock.Fence()},
	"priority": {distrilock.Priority(5)},
	"waiting":  {distrilock.Replace(distrilock.ReplaceWaiting)},
	"all":      {distrilock.Replace(distrilock.ReplaceAll)},
}

var kinds = map[string]error{
	"BadName": distrilock.ErrBadName, "Busy": distrilock.ErrBusy, "Closing": distrilock.ErrClosing,
	"Connect": distrilock.ErrConnect, "Deadlock": distrilock.ErrDeadlock, "Lost": distrilock.ErrLost,
	"Mismatch": distrilock.ErrMismatch, "Replaced": distrilock.ErrReplaced, "Timeout": distrilock.ErrTimeout,
	"Disconnected": distrilock.ErrDisconnected, "Revoked": distrilock.ErrRevoked,
}

var (
	ctx    = context.Background()
	client *distrilock.Client
	held   *distrilock.Lock
)

func play(words []string) (result any, err error) {
	if client == nil {
		if client, err = distrilock.Connect(ctx); err != nil {
			return nil, err
		}
	}
	switch words[0] {
	case "lock":
		lock, err := client.LockAll(ctx, strings.Split(words[1], ","), options[strings.Join(words[2:], "")]...)
		if err != nil {
			return nil, err
		}
		held = lock
		return fmt.Sprint("held ", held.Slots(), map[bool]string{true: " with a fence"}[held.Fence() > 0]), nil
	case "list":
		locks, err := client.List(ctx)
		return len(locks), err
	case "lost":
		<-held.Context().Done()
		return nil, held.Err()
	case "stamp":
		_, found, err := held.Stamp(ctx)
		if err != nil {
			return nil, err
		}
		return found, held.SetStamp(ctx, 0)
	case "verify":
		return "ok", held.Verify(ctx)
	}
	return "ok", held.Release()
}

func main() {
	for _, step := range os.Args[1:] {
		if strings.HasPrefix(step, "sh ") {
			if err := exec.Command("bash", "-c", step[3:]).Run(); err != nil {
				panic(err)
			}
			continue
		}
		result, err := play(strings.Fields(step))
		if err != nil {
			var names []string
			for name, kind := range kinds {
				if errors.Is(err, kind) {
					names = append(names, name)
				}
			}
			sort.Strings(names)
			result = names
		}
		fmt.Println(result)
	}
}
