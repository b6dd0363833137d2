package distrilock

// This file reads the `distrilock run`s that enclose this process from their variables
// (docs/reference/protocol.md, the request job).

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
)

const (
	// No process has more ancestors than this.
	ancestorsMax = 4096
	// The daemon takes this many keys.
	jobKeysMax = 32
)

var jobEntry = regexp.MustCompile(`^([0-9a-f]{32}):([0-9]{1,10})(:|$)`)

// errJobDeadlock marks a cycle through an enclosing run. It is real whichever goroutine waits.
var errJobDeadlock = errors.New("the wait is part of a cycle through an enclosing run")

// jobKeys returns the keys of the runs that wait for this process, and then once more those of the
// runs whose command it is. Other processes inherit the variable too.
func jobKeys() (keys []string) {
	entries := strings.Fields(os.Getenv("DISTRILOCK_JOB"))
	if len(entries) == 0 {
		return nil
	}
	line := ancestry()
	var aroundCommand []string
	for _, entry := range entries {
		found := jobEntry.FindStringSubmatch(entry)
		if found == nil {
			continue
		}
		pid, _ := strconv.Atoi(found[2]) // One that is too large matches no process.
		place := placeOf(pid, line)
		closes := contains(strings.Split(entry, ":"), "close")
		if place < 0 || (closes && !isInForeground(line[:place])) {
			continue
		}
		keys = append(keys, found[1])
		// A run -F has become its command, and a run --close is its parent.
		placeOfRun := 0
		if closes {
			placeOfRun = 1
		}
		if place == placeOfRun && !strings.Contains(entry, ":run=") {
			aroundCommand = append(aroundCommand, found[1])
		}
	}
	keys = append(keys, aroundCommand...)
	if len(keys) > jobKeysMax {
		return keys[:jobKeysMax]
	}
	return keys
}

// runEntries returns NAME,NAME/SESSION/... for each enclosing run.
func runEntries() []string {
	entries := strings.Fields(os.Getenv("DISTRILOCK_OUTER"))
	if os.Getenv("DISTRILOCK_HELD") == "1" {
		entries = append(entries, os.Getenv("DISTRILOCK_LOCK")+"/"+os.Getenv("DISTRILOCK_SESSION"))
	}
	return entries
}

// knowsAllRuns reports whether the daemon can tell by itself what the enclosing runs hold.
func (c *connection) knowsAllRuns() bool {
	return c.hasJobs && len(strings.Fields(os.Getenv("DISTRILOCK_JOB"))) >= len(runEntries())
}

// outerRun is a lock of an enclosing run, according to the environment.
type outerRun struct{ name, session string }

// outerRuns returns those that a call asks for.
func outerRuns(a *acquireParams) (runs map[outerRun]bool) {
	for _, entry := range runEntries() {
		names, rest, _ := strings.Cut(entry, "/")
		session, _, _ := strings.Cut(rest, "/")
		for _, name := range a.names {
			if strings.Contains(","+names+",", ","+name+",") {
				if runs == nil {
					runs = map[outerRun]bool{}
				}
				runs[outerRun{name, session}] = true
			}
		}
	}
	return runs
}

// jobDeadlock returns the error for a wait that an enclosing run keeps from ever ending. A wait
// with a limit could only have timed out, and that is the error that its caller handles.
func (a *acquireParams) jobDeadlock(refused *RefusedError) error {
	if a.wait != nil {
		refused.Word = "timeout"
		return refused
	}
	return &failure{refused.Message, []error{errJobDeadlock, refused}}
}

// process is what /proc shows of a process; without it, only the id.
type process struct {
	pid, parent, group, session int
	ignoresInterrupt            bool
}

// isInForeground reports whether the command of a run --close waits for the first of these
// processes, which lead up to the run. A shell makes its background commands ignore SIGINT, and a
// daemon starts a session.
func isInForeground(below []process) bool {
	for i, child := range below {
		if i == len(below)-1 {
			return child.group == child.pid
		}
		if parent := below[i+1]; child.session != parent.session || child.ignoresInterrupt && !parent.ignoresInterrupt {
			return false
		}
	}
	return true
}

func placeOf(pid int, line []process) int {
	for i, each := range line {
		if each.pid == pid {
			return i
		}
	}
	return -1
}

// ancestry returns this process, which under run -F is the run itself, and those above it as far as
// /proc shows them.
func ancestry() (line []process) {
	pid := os.Getpid()
	if self, err := os.Readlink("/proc/self"); err != nil || self != strconv.Itoa(pid) {
		return []process{{pid: pid}} // It is the /proc of another PID namespace (pid_namespaces(7)).
	}
	for ; pid > 0 && len(line) < ancestorsMax; pid = line[len(line)-1].parent {
		line = append(line, readProcess(pid))
	}
	return line
}

func readProcess(pid int) process {
	const ignoredField, interruptMask = 30, 2
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // It may be hidden.
	// The name of the process can contain anything (proc_pid_stat(5)).
	fields := strings.Fields(string(stat[strings.LastIndex(string(stat), ")")+1:]))
	if len(fields) <= ignoredField {
		return process{pid: pid}
	}
	number := func(field int) int {
		value, _ := strconv.ParseUint(fields[field], 10, 64) // The kernel writes numbers there.
		return int(value)
	}
	return process{pid, number(1), number(2), number(3), number(ignoredField)&interruptMask != 0}
}
