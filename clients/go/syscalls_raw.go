//go:build linux && !race

package distrilock

import (
	"syscall"
	"unsafe"
)

func readNow(socket int, data []byte) (int, error)  { return rawCall(syscall.SYS_READ, socket, data) }
func writeNow(socket int, data []byte) (int, error) { return rawCall(syscall.SYS_WRITE, socket, data) }

// rawCall does not notify the scheduler, which is safe because the socket never blocks. In a
// program that was idle, an ordinary call wakes the runtime's monitor thread (sysmon), which then
// polls every 20 us. The data must not be empty.
func rawCall(number uintptr, socket int, data []byte) (int, error) {
	count, _, errno := syscall.RawSyscall(number, uintptr(socket), uintptr(unsafe.Pointer(&data[0])), uintptr(len(data)))
	if errno != 0 {
		return 0, errno
	}
	return int(count), nil
}
