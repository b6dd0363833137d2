//go:build !unix

package distrilock

import (
	"io"
	"net"
)

func localSocket() string { return "" }

func socketFileAddress(string) string { return "" }

func resetOnClose(uintptr) {}

func directAccess(socket net.Conn) (io.Reader, func([]byte) int) { return socket, nil }
