package distrilock

import (
	"net"
	"os/exec"
	"syscall"
	"testing"
)

// withIdle returns a client that shares x, and a further connection that stays idle for a whole
// test.
func withIdle(t *testing.T, d *testDaemon) (client *Client, first *Lock, idle *connection) {
	client = d.client(t)
	first, second := must(client.Lock(background, "x", Shared())), must(client.Lock(background, "x", Shared()))
	idle = second.connection
	idle.with(func(*session) { idle.opened += 2 * testTimeout })
	check(second.Release())
	equal(t, connections(client), 2)
	return client, first, idle
}

func TestAFurtherConnectionIsUsedAgainUntilItIsOld(t *testing.T) {
	client, _, idle := withIdle(t, daemonFor(t))
	next := must(client.Lock(background, "x", Shared()))
	equal(t, next.connection == idle, true)
	idle.with(func(s *session) { idle.opened = s.now - reuseTime })
	check(next.Release())
	equal(t, idle.closed.settled(), true)
}

// diesOnWrite is a connection whose end shows only with the next request.
type diesOnWrite struct{ socket net.Conn }

func (d diesOnWrite) Write(lines []byte) (int, error) {
	d.socket.Close()
	return d.socket.Write(lines)
}

func TestAnIdleConnectionThatHasDiedCostsNoError(t *testing.T) {
	client, _, idle := withIdle(t, daemonFor(t))
	idle.with(func(*session) { idle.stream = diesOnWrite{idle.socket} })
	equal(t, must(client.Lock(background, "x", Shared())).connection == idle, false)
}

func TestAKickOfAnIdleConnectionEndsNoLock(t *testing.T) {
	d := daemonFor(t)
	client, first, idle := withIdle(t, d)
	check(exec.Command(program("distrilock"), "kick", "--server", d.unix, "--reason", "test", idle.daemon.Session).Run())
	is(t, must(client.Lock(background, "x", Shared())).Verify(background), nil)
	is(t, first.Verify(background), nil)
}

func TestAnIdleConnectionKeepsNoDaemonFromStopping(t *testing.T) {
	d := daemonFor(t)
	_, first, idle := withIdle(t, d)
	check(first.Release())
	check(d.process.Process.Signal(syscall.SIGTERM))
	eventually("the daemon closes it", idle.closed.settled)
}
