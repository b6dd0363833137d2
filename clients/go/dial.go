package distrilock

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const protocolVersion = 1

// dialer opens connections with settings that are complete.
type dialer struct {
	config   Config
	servers  []server
	outlasts time.Duration // the silence that client.toml names, or 0 if that does not apply
}

func (d *dialer) dial(ctx context.Context, to server) (*connection, error) {
	// The deadline of ctx is hidden, or the dialer might fail for it before ctx reports it.
	attempt, cancel := withDone(valuesOnly{ctx}, ctx.Done())
	defer cancel()
	attempt, expire := context.WithTimeout(attempt, d.config.ConnectTimeout)
	defer expire()
	err := ctx.Err()
	if err == nil {
		var c *connection
		if c, err = d.open(attempt, to); err == nil {
			return c, nil
		}
	}
	switch {
	case ctx.Err() != nil:
		err = ctx.Err()
	case attempt.Err() != nil || os.IsTimeout(err):
		err = fmt.Errorf("no answer within %v; check the address, and that the daemon runs", d.config.ConnectTimeout)
	case errors.As(err, new(*RefusedError)):
		return nil, failf(ErrConnect, "%v", err)
	}
	return nil, failf(ErrConnect, "%v: %v%s", to, err, remedy(to, err))
}

func (d *dialer) open(ctx context.Context, to server) (c *connection, err error) {
	var secure *tls.Config
	network := to.transport
	switch network {
	case "ws", "wss":
		return nil, failf(ErrConfig, "this client does not speak WebSocket; %s", addressForms)
	case "tls":
		network = "tcp"
		if secure, err = d.config.tlsFor(to); err != nil {
			return nil, failf(ErrConfig, "%v", err)
		}
	}
	socket, err := openSocket(ctx, network, to.address)
	if err != nil {
		return nil, err
	}
	greeted := make(chan struct{})
	go func() {
		defer close(greeted)
		c, err = d.handshake(socket, secure, to)
	}()
	select {
	case <-greeted:
		if err != nil {
			socket.Close()
		}
		return c, err
	case <-ctx.Done():
		socket.Close()
		<-greeted
		return nil, ctx.Err()
	}
}

// openSocket waits while the backlog of a Unix socket is full, as TCP does by itself (connect(2)).
func openSocket(ctx context.Context, network, address string) (net.Conn, error) {
	if network == "tcp" {
		return openTCP(ctx, net.Dialer{}, address)
	}
	for {
		socket, err := new(net.Dialer).DialContext(ctx, network, address)
		if !errors.Is(err, syscall.EAGAIN) {
			return socket, err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// openTCP counts a connection to itself as refused: if nothing listens on a port of this host, the
// kernel may choose that port as the source. Such a socket has to be reset, or its TIME_WAIT keeps
// the daemon from the port for a minute. Package net closes some of them unseen, so every socket
// is set to reset until it has a real peer.
func openTCP(ctx context.Context, with net.Dialer, address string) (net.Conn, error) {
	with.Control = func(_, _ string, raw syscall.RawConn) error { return raw.Control(resetOnClose) }
	socket, err := with.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	if fmt.Sprint(socket.LocalAddr()) == fmt.Sprint(socket.RemoteAddr()) {
		socket.Close()
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: socket.RemoteAddr(), Err: syscall.ECONNREFUSED}
	}
	// This fails only if the connection has ended, which the handshake reports.
	_ = socket.(*net.TCPConn).SetLinger(-1)
	return socket, nil
}

func (d *dialer) handshake(socket net.Conn, secure *tls.Config, to server) (*connection, error) {
	stream := socket
	peer, isTCP := socket.RemoteAddr().(*net.TCPAddr)
	if secure != nil {
		stream = tls.Client(socket, secure)
	} else if d.config.Token != "" && !d.config.TokenInClear && isTCP && !peer.IP.IsLoopback() {
		return nil, failf(ErrConfig, "the token would be sent in clear; use tls://, or set Config.TokenInClear")
	}
	stopsBefore := stopCount.Load()
	lines, hello := newLines(stream), d.hello()
	welcome, err := exchange(stream, lines, hello)
	if err == nil && welcome.text("error") == "bad_request" && welcome.has("id") {
		for _, name := range []string{"host", "user", "command", "pid"} {
			delete(hello, name) // Daemons up to 0.2.0 do not know these.
		}
		welcome, err = exchange(stream, lines, hello)
	}
	switch {
	case err != nil:
		return nil, err
	case welcome.has("ok") && !welcome.ok():
		refused := welcome.refusal(to.String())
		if d.config.Token != "" {
			refused.Message = strings.ReplaceAll(refused.Message, d.config.Token, "[token]")
		}
		return nil, refused
	case !welcome.ok() || member[int](welcome, "id") != helloID:
		return nil, protocolError("no reply to hello")
	case member[int](welcome, "version") != protocolVersion:
		return nil, errors.New("it speaks another version of the protocol; upgrade the older side")
	}
	daemon := Daemon{
		Server: to.String(), Node: welcome.text("node"), Directory: welcome.text("directory"),
		DirectoryID: welcome.text("directory_id"), Session: welcome.text("session"), Identity: welcome.text("identity"),
	}
	t, err := fitTiming(d.config, welcome)
	if err != nil {
		return nil, err
	}
	if d.outlasts > 0 {
		t = t.outlasting(d.outlasts, welcome)
		if tcp, ok := socket.(*net.TCPConn); ok {
			// The keep-alive probes of package net would end the connection after 150 s.
			_ = tcp.SetKeepAlivePeriod(t.silenceMax)
		}
	}
	if tcp, ok := socket.(*net.TCPConn); ok && t.silenceMax > defaultTiming.silenceMax {
		retransmitBeyond(t.silenceMax, tcp)
	}
	c := newConnection(socket, stream, lines, d.config.Token, daemon, t, stopsBefore)
	c.isLimited = member[bool](welcome, "sessions_limited")
	if t.lockDelay {
		address := ownAddress(socket, daemon.Server, member[bool](welcome, "both_ends"))
		c.with(func(s *session) { s.announce(address) })
	}
	if member[bool](welcome, "host_names") {
		if names := hostNames(); len(names) > 1 {
			c.with(func(s *session) { s.send(object{"op": "host_names", "names": names}, func(*message, instant) {}) })
		}
	}
	c.hasOnce = member[bool](welcome, "once")
	if c.hasJobs = member[bool](welcome, "jobs"); c.hasJobs {
		if keys := jobKeys(); keys != nil {
			c.with(func(s *session) { s.send(object{"op": "job", "within": keys}, func(*message, instant) {}) })
		}
	}
	return c, nil
}

// ownAddress shows the daemon that no proxy is in between (docs/reference/protocol.md, the request
// timing).
func ownAddress(socket net.Conn, server string, bothEnds bool) string {
	if own, isTCP := socket.LocalAddr().(*net.TCPAddr); isTCP {
		address := (&net.TCPAddr{IP: own.IP, Port: own.Port}).String()
		if peer, isTCP := socket.RemoteAddr().(*net.TCPAddr); isTCP && bothEnds {
			address += " " + (&net.TCPAddr{IP: peer.IP, Port: peer.Port}).String()
		}
		return address
	}
	return socketFileAddress(strings.TrimPrefix(server, "unix:"))
}

func exchange(stream io.Writer, lines *bufio.Scanner, request object) (*message, error) {
	// A daemon that turns a client away may have said why before it closed, so reading decides.
	_, _ = stream.Write(encode(request))
	for {
		if m, err := readMessage(lines); err != nil || !m.has("event") {
			return m, err
		}
	}
}

// hello introduces the process. It leaves out the program's arguments, which may contain secrets.
func (d *dialer) hello() object {
	hello := object{"id": helloID, "op": "hello", "version": protocolVersion, "pid": os.Getpid()}
	say := func(name, text string, bytesMax int) {
		if text = printable(text); len(text) > bytesMax {
			text = strings.ToValidUTF8(text[:bytesMax], "")
		}
		if text != "" {
			hello[name] = text
		}
	}
	host, _ := os.Hostname() // Without it, the daemon assumes its own host.
	say("name", "somebody@"+host, 128)
	if me, err := user.Current(); err == nil {
		say("user", me.Username, 64)
		say("name", me.Username+"@"+host, 128)
	}
	if len(os.Args) > 0 {
		say("command", filepath.Base(os.Args[0]), 256)
	}
	say("host", host, 64)
	say("name", d.config.Name, 128)
	say("note", d.config.Note, 256)
	say("token", d.config.Token, 256)
	return hello
}

// isTurnedOff reports whether this is the address of the packaged daemon, and the administrator has
// masked that (systemctl(1)).
func isTurnedOff(to server) bool {
	if to != (server{"tcp", "127.0.0.1:40800"}) && to != (server{"unix", "/run/distrilock/distrilock.sock"}) {
		return false
	}
	target, err := os.Readlink("/etc/systemd/system/distrilock.service")
	return err == nil && target == "/dev/null"
}

func remedy(to server, err error) string {
	var operation *net.OpError
	switch {
	case errors.Is(err, ErrConfig):
		return ""
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, os.ErrNotExist):
		// A second daemon would grant the locks that the right one has granted.
		if isTurnedOff(to) {
			return "; this host's own daemon is turned off (masked), so name the right server in /etc/distrilock/client.toml"
		}
		return "; start the daemon (systemctl start distrilock.socket, or distrilockd), or check the address"
	case errors.Is(err, os.ErrPermission):
		return "; join the socket's group, or use another address"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "; name its authority with Config.CA or $DISTRILOCK_CA"
	case errors.As(err, new(x509.HostnameError)):
		return "; connect to a name that is in the certificate, or make one for this name"
	case errors.As(err, new(x509.CertificateInvalidError)):
		return "; renew the daemon's certificate, or check the clock of this host"
	case errors.As(err, &operation) && operation.Op == "remote error":
		return "; name a certificate that the daemon accepts with Config.Cert or $DISTRILOCK_CERT" +
			"; for a token alone, start the daemon with --tls-client-auth optional"
	case errors.As(err, new(tls.RecordHeaderError)), errors.Is(err, io.EOF), errors.Is(err, errProtocol):
		return "; check the address: distrilockd has port 40800 for tcp:// and 40802 for tls://"
	}
	return ""
}
