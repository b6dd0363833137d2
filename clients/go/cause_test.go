//go:build go1.20

package distrilock

import (
	"context"
	"testing"
)

func TestTheCauseOfALossReachesDerivedContexts(t *testing.T) {
	d := daemonFor(t)
	lock := must(d.client(t).Lock(background, "x"))
	derived, cancel := context.WithCancel(lock.Context())
	defer cancel()
	is(t, context.Cause(lock.Context()), nil)
	d.stop()
	<-derived.Done()
	is(t, context.Cause(derived), ErrLost, lock.Err(), context.Cause(lock.Context()))
}
