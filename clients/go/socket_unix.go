//go:build unix

package distrilock

import (
	"io"
	"net"
	"os"
	"syscall"
)

// directSocket reads and writes a socket's descriptor for a lone caller. One goroutine may read
// while another one writes.
type directSocket struct {
	socket  net.Conn
	raw     syscall.RawConn
	in, out transfer

	hasWaited bool // this read has had its brief wait in the kernel
}

// transfer holds the arguments and results of a system call, so that none is allocated.
type transfer struct {
	data  []byte
	count int
	err   error
	try   func(descriptor uintptr) (isDone bool)
}

// directAccess returns a reader for the socket, and a function that writes without blocking.
func directAccess(socket net.Conn) (io.Reader, func([]byte) int) {
	raw, err := socket.(syscall.Conn).SyscallConn()
	if err != nil {
		return socket, nil
	}
	d := &directSocket{socket: socket, raw: raw}
	d.in.try = func(descriptor uintptr) bool {
		if !d.hasWaited {
			d.hasWaited = true
			waitBriefly(int(descriptor))
		}
		d.in.count, d.in.err = syscall.Read(int(descriptor), d.in.data)
		return d.in.err != syscall.EAGAIN
	}
	d.out.try = func(descriptor uintptr) bool {
		d.out.count, d.out.err = syscall.Write(int(descriptor), d.out.data)
		return true
	}
	return d, d.write
}

// Read returns what the socket's own Read would.
func (d *directSocket) Read(buffer []byte) (int, error) {
	d.in.data = buffer
	d.hasWaited = false
	switch err := d.raw.Read(d.in.try); {
	case err != nil, d.in.err == syscall.EINTR:
		return d.socket.Read(buffer)
	case d.in.err != nil: // The kernel reports it only once.
		own, cause := d.socket.LocalAddr(), os.NewSyscallError("read", d.in.err)
		return 0, &net.OpError{Op: "read", Net: own.Network(), Source: own, Addr: d.socket.RemoteAddr(), Err: cause}
	case d.in.count == 0:
		return 0, io.EOF
	}
	return d.in.count, nil
}

// write writes what fits, and returns how much that was. It leaves errors to an ordinary write.
func (d *directSocket) write(lines []byte) int {
	if d.out.data = lines; d.raw.Write(d.out.try) != nil || d.out.err != nil {
		return 0
	}
	return d.out.count
}
