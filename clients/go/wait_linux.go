package distrilock

import "syscall"

const (
	// A daemon nearby answers within this many microseconds.
	briefWaitMicroseconds = 300
	// select(2) takes only descriptors below FD_SETSIZE.
	selectLimit = 1024
)

// waitBriefly waits in the kernel until a socket has something to read, but only for a moment. If a
// goroutine waits in the runtime instead, an otherwise idle program puts the runtime's monitor
// thread to sleep, and each request has to wake that thread again.
func waitBriefly(socket int) {
	if socket >= selectLimit {
		return
	}
	var readable syscall.FdSet
	bitsPerWord := selectLimit / len(readable.Bits)
	readable.Bits[socket/bitsPerWord] = 1 << (socket % bitsPerWord)
	limit := syscall.Timeval{Usec: briefWaitMicroseconds}
	// Whatever has ended the wait, the read that follows finds out what is there.
	_, _ = syscall.Select(socket+1, &readable, nil, nil, &limit)
}
