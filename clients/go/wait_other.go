//go:build unix && !linux

package distrilock

// waitBriefly leaves all waiting to the runtime.
func waitBriefly(int) {}
