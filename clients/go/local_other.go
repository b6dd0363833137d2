//go:build !unix

package distrilock

func localSocket() string { return "" }

func socketFileAddress(string) string { return "" }

func resetOnClose(uintptr) {}
