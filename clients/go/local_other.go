//go:build !unix

package distrilock

func localSocket() string { return "" }
