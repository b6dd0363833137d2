//go:build !unix

package distrilock

import "net"

func localSocket() string { return "" }

func socketFileAddress(string) string { return "" }

func resetOnClose(uintptr) {}

func immediateWriter(net.Conn) func([]byte) int { return nil }
