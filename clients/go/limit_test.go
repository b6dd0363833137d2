package distrilock

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
)

// freeze returns when the daemon has stopped: a signal takes a moment to reach all threads.
func (d *testDaemon) freeze() {
	check(d.process.Process.Signal(syscall.SIGSTOP))
	eventually("it has stopped", func() bool {
		tasks := fmt.Sprintf("/proc/%d/task/", d.process.Process.Pid)
		for _, task := range must(os.ReadDir(tasks)) {
			if stat, _ := os.ReadFile(tasks + task.Name() + "/stat"); !strings.Contains(string(stat), ") T ") {
				return false
			}
		}
		return true
	})
}

// A try outlasts them. Every other deadline of the client is longer than testTimeout.
func TestCallsWithALimitEndAlthoughTheDaemonIsFrozen(t *testing.T) {
	d := daemonFor(t, slowDeadAfter)
	client := connected(t, Config{Server: d.tcp, SilenceMax: 4 * testTimeout})
	held := must(client.Lock(background, "held"))
	d.freeze()
	began := time.Now()
	tried := make(chan error, 1)
	go func() { tried <- errorOf(client.TryLock(background, "tried")) }()
	const limit = 100 * time.Millisecond
	calls := []struct {
		name    string
		options []Option
	}{
		{"a", []Option{Wait(limit)}},
		{"b", []Option{Wait(limit), Shared()}},
		{"c", []Option{Wait(limit), Replace(ReplaceAll)}},
	}
	inParallel(20*len(calls), func(i int) {
		call := calls[i%len(calls)]
		is(t, errorOf(client.Lock(background, call.name, call.options...)), ErrTimeout)
	})
	is(t, errorOf(client.Lock(background, "held", Wait(limit))), ErrTimeout)
	equal(t, time.Since(began) < testTimeout/2, true)
	check(d.process.Process.Signal(syscall.SIGCONT))
	is(t, <-tried, nil)
	is(t, held.Verify(background), nil)
	for _, call := range calls {
		must(d.client(t).Lock(background, call.name))
	}
}
