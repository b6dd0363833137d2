package distrilock

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
)

// The daemon's first record has its key for X25519, which a HelloRetryRequest would lack (RFC 8446,
// section 4.2.8).
func TestTLSUsesX25519InOneRoundTrip(t *testing.T) {
	d := daemonFor(t)
	listener, first := must(net.Listen("tcp", "127.0.0.1:0")), make(chan []byte, 1)
	defer listener.Close()
	go func() {
		near := must(listener.Accept())
		defer near.Close()
		far := must(net.Dial("tcp", strings.TrimPrefix(d.tls, "tls://")))
		go func() {
			defer far.Close()
			_, _ = io.Copy(far, near) // It ends with either side.
		}()
		answers, head := io.TeeReader(far, near), make([]byte, 5)
		must(io.ReadFull(answers, head))
		record := make([]byte, int(head[3])<<8|int(head[4]))
		must(io.ReadFull(answers, record))
		first <- record
		_, _ = io.Copy(near, far)
	}()
	server := "tls://" + listener.Addr().String()
	client := connected(t, Config{Server: server, CA: certificate("ca.pem"), Cert: certificate("client.pem")})
	check(must(client.Lock(background, "x")).Release())
	if record := <-first; !bytes.Contains(record, []byte{0, 0x33, 0, 0x24, 0, 0x1d, 0, 0x20}) {
		t.Errorf("the daemon's first record has no key for X25519: %x", record)
	}
}
