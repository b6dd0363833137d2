//go:build !go1.20

package distrilock

import "context"

// Contexts of Go 1.19 have no cause; Lock.Err reports it.
func withCancelCause(parent context.Context) (context.Context, func(error)) {
	ctx, cancel := context.WithCancel(parent)
	return ctx, func(error) { cancel() }
}
