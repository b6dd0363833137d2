package distrilock

import (
	"context"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"
)

// With these, a lock that is delayed stays closed for longer than a test waits.
const (
	slowDeadAfter  = "--dead-after=600s"
	slowStopWithin = 4 * testTimeout
)

// rivalOf returns a client of another daemon of the same lock directory.
func rivalOf(t *testing.T, d *testDaemon) *Client {
	other := startDaemonOver(d.folder + "/locks")
	t.Cleanup(other.stop)
	return other.client(t)
}

func TestTheDaemonStopsAfterItsHolder(t *testing.T) {
	d := daemonFor(t, slowDeadAfter)
	client, rival := connected(t, Config{Server: d.tcp, StopWithin: slowStopWithin}), rivalOf(t, d)
	is(t, client.Do(background, "x", func(ctx context.Context) error {
		waiter := queue(client, "x")
		check(d.process.Process.Signal(syscall.SIGTERM))
		<-ctx.Done()
		is(t, errorOf(waiter()), ErrClosing)
		is(t, errorOf(rival.TryLock(background, "x")), ErrBusy)
		return ctx.Err()
	}), ErrRevoked)
	<-client.Done()
	must(rival.Lock(background, "x", Wait(testTimeout)))
}

func TestTheLockOfADeadDaemonWaitsForItsHolder(t *testing.T) {
	for _, transport := range []string{"tcp", "unix", "tls"} {
		transport := transport
		t.Run(transport, func(t *testing.T) {
			d := daemonFor(t, slowDeadAfter)
			config := Config{StopWithin: slowStopWithin, CA: certificate("ca.pem"), Cert: certificate("client.pem")}
			config.Server = map[string]string{"tcp": d.tcp, "unix": d.unix, "tls": d.tls}[transport]
			lock, rival := must(connected(t, config).Lock(background, "x")), rivalOf(t, d)
			check(d.process.Process.Kill())
			<-lock.Context().Done()
			is(t, errorOf(rival.Lock(background, "x", Wait(300*time.Millisecond))), ErrTimeout)
			is(t, lock.Release(), ErrLost)
			must(rival.Lock(background, "x", Wait(testTimeout)))
		})
	}
}

func TestAProxyDiesAndTheDelayIsShown(t *testing.T) {
	d := daemonFor(t, slowDeadAfter)
	proxy, far := must(net.Listen("tcp", "127.0.0.1:0")), must(net.Dial("tcp", strings.TrimPrefix(d.tcp, "tcp://")))
	defer proxy.Close()
	go func() {
		near := must(proxy.Accept())
		defer near.Close()
		go io.Copy(far, near)
		_, _ = io.Copy(near, far) // The test ends it.
	}()
	lock := must(connected(t, Config{Server: proxy.Addr().String(), StopWithin: slowStopWithin}).Lock(background, "x"))
	far.Close()
	<-lock.Context().Done()
	other := d.client(t)
	eventually("it is delayed", func() bool { return must(other.Peek(background, "x")).Delay != nil })
	listed := must(other.List(background))[0]
	equal(t, listed.Locked, true)
	equal(t, listed.Delay.Cause, "connection")
	equal(t, listed.Delay.Left > testTimeout, true)
}

// The process is paused, and reads a revocation that has waited for it.
func TestTimeThatHasPassedIsNotPromised(t *testing.T) {
	client := daemonFor(t).client(t)
	lock := must(client.Lock(background, "x"))
	client.main.with(func(s *session) {
		resumed := s.now + 4*time.Second
		client.main.clock = func() instant { return resumed }
	})
	revoke := must(readMessage(newLines(strings.NewReader(`{"event":"revoke","after_ms":10000}` + "\n"))))
	client.main.with(func(s *session) { s.receive(revoke) })
	equal(t, lock.Err().(*LostError).TimeLeft, 6*time.Second)
}

func TestWorkThatAStopHasWaitedForIsComplete(t *testing.T) {
	d := daemonFor(t, slowDeadAfter)
	client := connected(t, Config{Server: d.tcp, StopWithin: slowStopWithin})
	witness, several := must(client.Lock(background, "w")), must(client.LockAll(background, []string{"x", "y"}))
	check(client.Do(background, "z", func(context.Context) error {
		check(d.process.Process.Signal(syscall.SIGTERM))
		<-witness.gone.done() // The program learns nothing by this.
		return nil
	}))
	check(several.Release())
	<-witness.Context().Done()
	is(t, witness.Release(), ErrRevoked)
}

// The work of an inner lock ends early, since it watches something else of that daemon.
func TestWorkThatAStopHasCutShortIsNotComplete(t *testing.T) {
	for name, await := range map[string]func(*Client, *Lock){
		"a lock's context":     func(_ *Client, outer *Lock) { <-outer.Context().Done() },
		"a lock's error":       func(_ *Client, outer *Lock) { eventually("it is lost", func() bool { return outer.Err() != nil }) },
		"the client's channel": func(client *Client, _ *Lock) { <-client.Done() },
		"the client's error":   func(client *Client, _ *Lock) { eventually("it ends", func() bool { return client.Err() != nil }) },
	} {
		await := await
		t.Run(name, func(t *testing.T) {
			d := daemonFor(t, slowDeadAfter)
			client := connected(t, Config{Server: d.tcp, StopWithin: slowStopWithin})
			other := connected(t, Config{Server: d.unix, StopWithin: slowStopWithin})
			outer, apart := must(client.Lock(background, "outer")), must(other.Lock(background, "apart"))
			is(t, client.Do(background, "inner", func(context.Context) error {
				check(d.process.Process.Signal(syscall.SIGTERM))
				await(client, outer)
				return nil
			}), ErrRevoked)
			<-apart.gone.done()
			is(t, apart.Release(), ErrRevoked)
			is(t, outer.Release(), ErrRevoked)
		})
	}
}
