package distrilock

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
)

// A socket that is connected to itself counts as refused, and leaves the port free. One with a real
// peer still ends without a reset, which would cost a lock delay.
func TestConnectionToItselfIsRefused(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.47:0"))
	address := listener.Addr()
	listener.Close()
	_, err := openTCP(context.Background(), net.Dialer{LocalAddr: address}, address.String())
	if !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatal(err)
	}
	listener = must(net.Listen("tcp", address.String()))
	defer listener.Close()
	must(openSocket(context.Background(), "tcp", address.String())).Close()
	peer := must(listener.Accept())
	defer peer.Close()
	if _, err := peer.Read(make([]byte, 1)); err != io.EOF {
		t.Fatal(err)
	}
}
