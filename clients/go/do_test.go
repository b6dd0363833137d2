package distrilock

import (
	"context"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

func noWork(context.Context) error { return nil }

// connectionOfDo takes a lock, and returns the connection that had it.
func connectionOfDo(config Config, options ...Option) (used *connection) {
	check(config.Do(background, "x", func(ctx context.Context) error {
		used = FromContext(ctx).connection
		return nil
	}, options...))
	return used
}

// idleOfDo returns a connection that stays idle for a whole test.
func idleOfDo(config Config) (idle *connection) {
	check(config.Do(background, "x", func(ctx context.Context) error {
		idle = FromContext(ctx).connection
		idle.with(func(*session) { idle.opened += 2 * testTimeout })
		return nil
	}))
	return idle
}

// doConfig has settings of this test alone, and closes their idle connections at its end.
func doConfig(t *testing.T, server string) Config {
	t.Cleanup(func() {
		lender.mutex.Lock()
		defer lender.mutex.Unlock()
		for _, loan := range lender.idle {
			if loan.client.lentFor.config.Note == t.Name() {
				loan.expiry.Reset(0)
			}
		}
	})
	return Config{Server: server, Note: t.Name(), ConnectTimeout: testTimeout}
}

// holdByDo returns once the work has its lock. The work lasts until the lock is lost or released.
func holdByDo(config Config, name string, options ...Option) (*Lock, <-chan error) {
	held, ended := make(chan *Lock), make(chan error, 1)
	go func() {
		ended <- config.Do(background, name, func(ctx context.Context) error {
			held <- FromContext(ctx)
			<-ctx.Done()
			return nil
		}, options...)
	}()
	select {
	case lock := <-held:
		return lock, ended
	case err := <-ended:
		panic(err)
	}
}

func (d *testDaemon) command(verb string, arguments ...string) {
	check(exec.Command(program("distrilock"), append([]string{verb, "--server", d.unix}, arguments...)...).Run())
}

// countedTLS returns settings that lead to the daemon's TLS port through a proxy, and the number of
// connections which that has accepted.
func countedTLS(t *testing.T, d *testDaemon) (Config, *atomic.Int64) {
	listener, count := must(net.Listen("tcp", "127.0.0.1:0")), new(atomic.Int64)
	t.Cleanup(func() { listener.Close() })
	forward := func(to, from net.Conn) {
		defer to.Close()
		_, _ = io.Copy(to, from) // It ends with either side.
	}
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			count.Add(1)
			far := must(net.Dial("tcp", strings.TrimPrefix(d.tls, "tls://")))
			go forward(near, far)
			go forward(far, near)
		}
	}()
	config := doConfig(t, "tls://"+listener.Addr().String())
	config.CA, config.Cert = certificate("ca.pem"), certificate("client.pem")
	return config, count
}

// reusePeriods returns how many connections one caller may have needed since then.
func reusePeriods(began time.Time) int64 { return 1 + int64(time.Since(began)/reuseTime) }

func TestDoMakesNoHandshakeForEachLock(t *testing.T) {
	config, count := countedTLS(t, daemonFor(t))
	began := time.Now()
	for i := 0; i < 200; i++ {
		check(config.Do(background, fmt.Sprint("order-", i), noWork))
	}
	// A connection is also closed if a heartbeat is under way, as it may be on a busy machine.
	if got := count.Load(); got > 1+int64(time.Since(began)/probeInterval) {
		t.Errorf("200 locks took %d connections in %v", got, time.Since(began))
	}
}

func TestManyCallsOfDoExcludeEachOtherOnFewConnections(t *testing.T) {
	config, count := countedTLS(t, daemonFor(t))
	began := time.Now()
	var inside, done atomic.Int64
	inParallel(500, func(int) {
		is(t, config.Do(background, "x", func(ctx context.Context) error {
			equal(t, inside.Add(1), 1)
			defer inside.Add(-1)
			done.Add(1)
			return FromContext(ctx).Verify(ctx)
		}), nil)
	})
	equal(t, done.Load(), 500)
	if got := count.Load(); got > 20*reusePeriods(began) {
		t.Errorf("500 calls took %d connections in %v", got, time.Since(began))
	}
}

func TestDoWorksAfterARestartWithoutAHandOver(t *testing.T) {
	d := daemonFor(t)
	config := doConfig(t, d.tcp)
	_, ended := holdByDo(config, "held")
	idle := idleOfDo(config)
	check(d.process.Process.Signal(syscall.SIGTERM))
	is(t, <-ended, ErrLost)
	check(d.process.Wait())
	// The idle connection would have stayed for longer.
	eventually("the daemon has closed it", idle.closed.settled)
	idle.with(func(s *session) { equal(t, s.now < idle.opened, true) })
	d.run()
	is(t, config.Do(background, "held", noWork), nil)
}

func TestAnIdleConnectionOfDoKeepsNoDaemonFromDraining(t *testing.T) {
	d := daemonFor(t)
	config := doConfig(t, d.tcp)
	idleOfDo(config)
	d.command("drain", "--wait", "1m")
	is(t, config.Do(background, "x", noWork), ErrClosing)
	d.command("drain", "--end")
	is(t, config.Do(background, "x", noWork), nil)
}

func TestAKickEndsOnlyTheLockOfOneDo(t *testing.T) {
	d := daemonFor(t)
	config := doConfig(t, d.tcp)
	// A client would let so many shared holders join a connection.
	var others []*Lock
	for i := 0; i < 2*sharingThreshold; i++ {
		other, _ := holdByDo(config, "x", Shared())
		others = append(others, other)
	}
	kicked, ended := holdByDo(config, "x", Shared())
	d.command("kick", "--reason", "test", kicked.connection.daemon.Session)
	is(t, <-ended, ErrLost, ErrRevoked)
	for _, other := range others {
		is(t, other.Verify(background), nil)
		is(t, other.Release(), nil)
	}
	is(t, config.Do(background, "x", noWork), nil)
}

func TestDoReplacesAnIdleConnectionThatHasDied(t *testing.T) {
	config := doConfig(t, daemonFor(t).tcp)
	idle := idleOfDo(config)
	equal(t, connectionOfDo(config) == idle, true)
	idle.with(func(*session) { idle.stream = diesOnWrite{idle.socket} })
	equal(t, connectionOfDo(config) == idle, false)
}

func TestDoGoesOnToTheNextServerIfItsIdleConnectionIsSilent(t *testing.T) {
	first := daemonFor(t, slowDeadAfter)
	second := startDaemonOver(first.folder + "/locks")
	t.Cleanup(second.stop)
	config := doConfig(t, first.tcp+","+second.tcp)
	config.SilenceMax = 4 * testTimeout
	idle := idleOfDo(config)
	borrowed := lender.take(must(config.complete()))
	borrowed.dialer.config.ConnectTimeout = time.Millisecond // New connections keep their time.
	equal(t, lender.keep(borrowed, &acquireParams{}), true)
	first.freeze()
	equal(t, idle.daemon.Server, first.tcp)
	equal(t, connectionOfDo(config).daemon.Server, second.tcp)
}

func TestDoReusesAConnectionOnlyWithEqualSettings(t *testing.T) {
	config := doConfig(t, daemonFor(t).tcp)
	idle := idleOfDo(config)
	other := config
	other.Name = "another"
	equal(t, connectionOfDo(other) == idle, false)
	equal(t, connectionOfDo(config) == idle, true)
}

// Its credential may have been withdrawn since. Timers stand still while the host sleeps.
func TestDoReusesNoConnectionThatIsTooOld(t *testing.T) {
	config := doConfig(t, daemonFor(t).tcp)
	idle := idleOfDo(config)
	idle.with(func(s *session) { idle.opened = s.now - reuseTime })
	equal(t, connectionOfDo(config) == idle, false)
}

// Otherwise the end of its idle time would close it under the next work.
func TestAConnectionThatDoReusesNoLongerExpires(t *testing.T) {
	config := doConfig(t, daemonFor(t).tcp)
	idle := idleOfDo(config)
	var expiry *time.Timer
	lender.mutex.Lock()
	for _, loan := range lender.idle {
		if loan.client.main == idle {
			expiry = loan.expiry
		}
	}
	lender.mutex.Unlock()
	check(config.Do(background, "x", func(context.Context) error {
		equal(t, expiry.Stop(), false)
		return nil
	}))
}

// Such a call must not be repeated, and a replacement that is under way would hit the next call.
func TestADoThatReplacesHasAConnectionOfItsOwn(t *testing.T) {
	config := doConfig(t, daemonFor(t).tcp)
	idle := idleOfDo(config)
	check(config.Do(background, "x", func(ctx context.Context) error {
		used := FromContext(ctx).connection
		equal(t, used == idle, false)
		used.with(func(*session) { used.opened += 2 * testTimeout })
		return nil
	}, Replace(ReplaceAll)))
	equal(t, connectionOfDo(config) == idle, true)
}

func TestDoFollowsTheVariables(t *testing.T) {
	d := startDaemon()
	t.Cleanup(d.stop)
	config := doConfig(t, "")
	idleOfDo(config)
	t.Setenv("DISTRILOCK_SERVER", d.tcp)
	equal(t, idleOfDo(config).daemon.Server, d.tcp)
	t.Setenv("DISTRILOCK_NO_FAST_PATHS", "1")
	equal(t, connectionOfDo(config).closed.settled(), true)
}

func TestDoKeepsNoConnectionOfAnIdentityWithALimit(t *testing.T) {
	config := doConfig(t, daemonFor(t).tcp)
	idle := idleOfDo(config)
	idle.with(func(*session) { idle.isLimited = true })
	equal(t, connectionOfDo(config) == idle, true)
	equal(t, idle.closed.settled(), true)
}

// Another call waits for the lock, so the nested one would never have its turn in their queue.
func TestANestedDoForTheSameNameIsRefused(t *testing.T) {
	d := daemonFor(t)
	config, observer := doConfig(t, d.tcp), d.client(t)
	elsewhere := startDaemon()
	t.Cleanup(elsewhere.stop)
	waiter := make(chan error, 1)
	check(config.Do(background, "x", func(ctx context.Context) error {
		go func() { waiter <- config.Do(background, "x", noWork) }()
		eventually("it waits", func() bool { return must(observer.Peek(background, "x")).WaitersTotal == 1 })
		is(t, config.Do(ctx, "x", noWork), ErrDeadlock)
		is(t, config.Do(ctx, "y", func(ctx context.Context) error { return config.Do(ctx, "x", noWork) }), ErrDeadlock)
		is(t, observer.Do(ctx, "x", noWork), ErrDeadlock)
		is(t, config.Do(ctx, "x", noWork, Wait(0)), ErrBusy)
		is(t, doConfig(t, elsewhere.tcp).Do(ctx, "x", noWork), nil)
		return nil
	}))
	is(t, <-waiter, nil)
}

func TestCallsOfDoThatGiveUpLeaveNothingBehind(t *testing.T) {
	d := daemonFor(t)
	config, rival := doConfig(t, d.tcp), d.client(t)
	held := must(rival.Lock(background, "x"))
	inParallel(50, func(int) {
		ctx, cancel := context.WithTimeout(background, 50*time.Millisecond)
		defer cancel()
		equal(t, config.Do(ctx, "x", noWork), context.DeadlineExceeded)
		is(t, config.Do(background, "x", noWork, Wait(50*time.Millisecond)), ErrTimeout)
		is(t, config.Do(background, "x", noWork, Wait(0)), ErrBusy)
	})
	eventually("nobody waits", func() bool { return must(rival.Peek(background, "x")).WaitersTotal == 0 })
	check(held.Release())
	is(t, config.Do(background, "x", noWork), nil)
	is(t, config.Do(background, "x", noWork, SameConnection()), ErrBadRequest)
	lender.mutex.Lock()
	defer lender.mutex.Unlock()
	equal(t, lender.groups[must(config.complete())] == nil, true)
}

func TestCallsOfDoEndInTimeAlthoughTheDaemonIsFrozen(t *testing.T) {
	d := daemonFor(t, slowDeadAfter)
	config := doConfig(t, d.tcp)
	config.SilenceMax = 4 * testTimeout
	idleOfDo(config)
	d.freeze()
	began := time.Now()
	inParallel(20, func(i int) {
		is(t, config.Do(background, fmt.Sprint("x", i%2), noWork, Wait(100*time.Millisecond)), ErrTimeout)
	})
	// One after another, these calls would take longer than the test allows.
	config.ConnectTimeout = time.Second
	inParallel(100, func(int) { is(t, config.Do(background, "x", noWork), ErrConnect) })
	equal(t, time.Since(began) < testTimeout/2, true)
}
