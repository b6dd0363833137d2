//go:build !linux

package distrilock

func newClock() func() moment { return portableClock() }
