package distrilock

import (
	"context"
	"io"
	"net"
	"os"
	"runtime"
	"syscall"
	"testing"
	"time"
)

func TestDirectReadsEndAsOrdinaryOnes(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	for linger, end := range map[int]error{-1: io.EOF, 0: syscall.ECONNRESET} {
		socket, buffer := must(net.Dial("tcp", listener.Addr().String())), make([]byte, 8)
		peer := must(listener.Accept()).(*net.TCPConn)
		reader, write := directAccess(socket)
		check(socket.SetReadDeadline(time.Now().Add(loanTime)))
		is(t, errorOf(reader.Read(buffer)), os.ErrDeadlineExceeded)
		check(socket.SetReadDeadline(time.Time{}))
		equal(t, write([]byte("x")), 1)
		must(io.CopyN(peer, peer, 1))
		equal(t, string(buffer[:must(reader.Read(buffer))]), "x")
		check(peer.SetLinger(linger))
		check(peer.Close())
		is(t, errorOf(reader.Read(buffer)), end)
		check(socket.Close())
		is(t, errorOf(reader.Read(buffer)), net.ErrClosed)
		equal(t, write([]byte("x")), 0)
	}
}

// After many renewals of the loan, work that never yields the only processor learns of its loss.
func TestDirectReadsLeaveNoLossUnnoticed(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	d := startDaemon()
	defer d.stop()
	client := d.client(t)
	for i := 0; i < 500; i++ {
		check(must(client.Lock(background, "x")).Release())
	}
	lock := must(client.Lock(background, "x"))
	check(syscall.Kill(d.process.Process.Pid, syscall.SIGKILL))
	for !lock.gone.settled() {
	}
	is(t, lock.Err(), ErrLost, io.EOF)
	is(t, lock.Context().Err(), context.Canceled)
}
