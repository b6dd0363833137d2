package distrilock

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// testDaemon is the real daemon under a stand-in for the service manager, which owns its sockets
// and keeps the descriptors that it stores for its next process.
type testDaemon struct {
	folder, tcp, unix, tls string

	flags   []string
	notify  *net.UnixConn
	files   []*os.File
	names   []string
	process *exec.Cmd
}

func program(name string) string {
	folder := os.Getenv("DISTRILOCK_PROGRAMS")
	if folder == "" {
		folder = "../../target/debug"
	}
	return filepath.Join(folder, name)
}

func certificate(name string) string { return must(filepath.Abs("../python/tests/tls/" + name)) }

func startDaemon(flags ...string) *testDaemon { return startDaemonOver("", flags...) }

// startDaemonOver takes the lock directory of another daemon; without one, it makes its own.
func startDaemonOver(locks string, flags ...string) *testDaemon {
	d := &testDaemon{folder: must(os.MkdirTemp("", "distrilock-go"))}
	if locks == "" {
		locks = d.folder + "/locks"
		check(os.Mkdir(locks, 0o700))
	}
	key := written(d.folder+"/key", string(must(os.ReadFile(certificate("server.pem"))))) // a private copy
	d.flags = append(flags, "-d", locks, "--log", "error", "--audit", "off", "--tls-cert",
		key, "--tls-key", key, "--tls-client-ca", certificate("ca.pem"))
	d.notify = must(net.ListenUnixgram("unixgram", &net.UnixAddr{Name: d.folder + "/notify"}))
	d.tcp, d.tls = "tcp://"+d.listen("tcp", "tcp", "127.0.0.1:0"), "tls://"+d.listen("tls", "tcp", "127.0.0.1:0")
	d.unix = "unix:" + d.listen("tcp", "unix", d.folder+"/a socket")
	check(os.Chmod(d.folder+"/a socket", 0o600)) // Its clients are then administrators.
	d.run()
	return d
}

// daemonFor starts a daemon for one test, which then runs beside the others.
func daemonFor(t *testing.T, flags ...string) *testDaemon {
	t.Parallel()
	d := startDaemon(flags...)
	t.Cleanup(d.stop)
	return d
}

func (d *testDaemon) listen(name, network, address string) string {
	listener := must(net.Listen(network, address))
	defer listener.Close()
	if unix, ok := listener.(*net.UnixListener); ok {
		unix.SetUnlinkOnClose(false)
	}
	file := must(listener.(interface{ File() (*os.File, error) }).File())
	d.files, d.names = append(d.files, file), append(d.names, name)
	return listener.Addr().String()
}

func (d *testDaemon) run() {
	d.process = exec.Command("sh", append([]string{"-c", `LISTEN_PID=$$ exec "$0" "$@"`, program("distrilockd")}, d.flags...)...)
	d.process.Env = []string{
		"NOTIFY_SOCKET=" + d.folder + "/notify", fmt.Sprint("LISTEN_FDS=", len(d.files)), "LISTEN_FDNAMES=" + strings.Join(d.names, ":"),
	}
	d.process.ExtraFiles, d.process.Stderr = d.files, os.Stderr
	d.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(d.process.Start())
	d.hear("READY=1")
}

// hear reads notifications up to this one. Closing a descriptor answers a barrier.
func (d *testDaemon) hear(wanted string) {
	check(d.notify.SetReadDeadline(time.Now().Add(testTimeout)))
	for said := ""; !strings.Contains(said, wanted); {
		text, control := make([]byte, 4096), make([]byte, 4096)
		n, controlN, _, _, err := d.notify.ReadMsgUnix(text, control)
		check(err)
		said = string(text[:n])
		messages := must(syscall.ParseSocketControlMessage(control[:controlN]))
		for i := range messages {
			for _, descriptor := range must(syscall.ParseUnixRights(&messages[i])) {
				if file := os.NewFile(uintptr(descriptor), "stored"); strings.Contains(said, "FDSTORE=1") {
					d.files, d.names = append(d.files, file), append(d.names, "store")
				} else {
					file.Close()
				}
			}
		}
	}
}

// leave has the process hand everything over; run starts the next one.
func (d *testDaemon) leave() {
	check(d.process.Process.Signal(syscall.SIGUSR2))
	d.hear("BARRIER=1")
	check(d.process.Wait())
}

// stop kills the daemon. Its keeper goes first, or it would outlive the test.
func (d *testDaemon) stop() {
	if d.process.ProcessState != nil {
		return
	}
	for _, children := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", d.process.Process.Pid))) {
		keepers, _ := os.ReadFile(children) // Threads come and go.
		for _, keeper := range strings.Fields(string(keepers)) {
			_ = syscall.Kill(must(strconv.Atoi(keeper)), syscall.SIGKILL) // It may have ended.
		}
	}
	check(d.process.Process.Kill())
	_ = d.process.Wait() // It was killed.
	for _, file := range d.files {
		file.Close()
	}
	d.notify.Close()
	check(os.RemoveAll(d.folder))
}

func (d *testDaemon) client(t *testing.T) *Client { return connected(t, Config{Server: d.tcp}) }
