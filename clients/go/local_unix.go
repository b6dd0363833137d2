//go:build unix

package distrilock

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// packageSocket is where the package's socket unit listens. Tests name another place.
var packageSocket = "/run/distrilock/distrilock.sock"

// localSocket returns the path of this host's daemon, or nothing.
func localSocket() string {
	for _, path := range []string{packageSocket, ownSocket()} {
		if path != "" && listens(path) {
			return path
		}
	}
	return ""
}

// ownSocket is that of a daemon which this user has started by hand. Its directory has to belong to
// this user alone, since anybody can create anything in /tmp.
func ownSocket() string {
	var found, network syscall.Stat_t
	user, runtime := os.Geteuid(), os.Getenv("XDG_RUNTIME_DIR")
	directory := fmt.Sprintf("/tmp/distrilock-%d", user)
	// After su, the variable may be that of the previous user.
	if filepath.IsAbs(runtime) && syscall.Stat(runtime, &found) == nil && int(found.Uid) == user {
		directory = filepath.Join(runtime, "distrilock")
	}
	if syscall.Lstat(directory, &found) != nil || found.Mode&(syscall.S_IFMT|0o077) != syscall.S_IFDIR || int(found.Uid) != user {
		return ""
	}
	_ = syscall.Stat("/proc/self/ns/net", &network) // Without /proc, the daemon takes 0 too.
	return filepath.Join(directory, fmt.Sprintf("distrilock-%d.sock", network.Ino))
}

// socketFileAddress describes the file of a Unix socket. An abstract socket has none.
func socketFileAddress(path string) string {
	if file, err := os.Stat(path); err == nil {
		if raw, ok := file.Sys().(*syscall.Stat_t); ok {
			return fmt.Sprintf("unix:%d:%d", raw.Ino, file.ModTime().Unix())
		}
	}
	return ""
}

// listens is true even of a daemon that is too busy to accept: another one might use another lock
// directory.
func listens(path string) bool {
	probe, err := net.DialTimeout("unix", path, time.Second)
	if err == nil {
		probe.Close()
	}
	for _, unusable := range []error{
		syscall.EACCES, syscall.ECONNREFUSED, syscall.EINVAL, syscall.ELOOP,
		syscall.ENOENT, syscall.ENOTDIR, syscall.EPERM, syscall.EPROTOTYPE,
	} {
		if errors.Is(err, unusable) {
			return false
		}
	}
	return true
}

// resetOnClose makes closing a TCP socket reset its connection (socket(7), SO_LINGER).
func resetOnClose(socket uintptr) {
	_ = syscall.SetsockoptLinger(int(socket), syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
}
