//go:build unix && (!linux || race)

package distrilock

import "syscall"

// These show the race detector that a release on one connection precedes the grant on another.
var readNow, writeNow = syscall.Read, syscall.Write
