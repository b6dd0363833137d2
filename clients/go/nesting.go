package distrilock

// Daemons and runs that do not know jobs cannot refuse a wait for the lock of an enclosing
// `distrilock run`. For them, the client finds out by itself who holds the lock.

import (
	"context"
	"sync"
	"time"
)

const (
	// A free lock is granted within this time, so deadlock detection starts only afterwards.
	grantedWithin = 50 * time.Millisecond
	// Every daemon of the lock directory shows a lock within half of this time.
	shownWithin = 8 * time.Second
	// The daemon is asked this often until then.
	peekInterval = 500 * time.Millisecond
)

// watchRuns ends a wait for a lock whose holder waits for this program. A run may be about to
// release its lock (run --close), so it has to be seen twice.
func (k *call) watchRuns(runs map[outerRun]bool) {
	began := k.began
	for suspect := ""; ; {
		k.mutex.Lock()
		client := k.client
		k.mutex.Unlock()
		found := ""
		if client == nil {
			began = time.Now() // The call has not reached a daemon yet.
		} else if !client.main.knowsAllRuns() {
			found = k.heldByRun(client, runs)
		}
		if found != "" && found == suspect {
			k.abort(failf(ErrDeadlock, "the distrilock run around this program holds the lock %s, and waits for this "+
				"program to end; acquire it only once, here or there", found))
			return
		}
		if suspect = found; found == "" && time.Since(began) > shownWithin || !k.sleep(peekInterval) {
			return
		}
	}
}

// heldByRun returns a name that the call cannot get while these runs last.
func (k *call) heldByRun(client *Client, runs map[outerRun]bool) string {
	named := map[string]bool{}
	for run := range runs {
		named[run.name] = true
	}
	for _, w := range k.params.wanted {
		if !named[w.Name] {
			continue
		}
		taken := 0
		for _, holder := range client.ancestors.holding(k.ctx, client, w.Name) {
			if !runs[outerRun{w.Name, holder.Session}] {
				continue
			}
			if w.pool != nil && holder.Mode == "pool" {
				continue // Only the daemon knows what else the pool has.
			}
			taken += len(holder.Taken)
			if fits := w.Shared && holder.Mode == "shared" || taken > 0 && taken+w.Take <= w.Slots; !fits {
				return w.Name
			}
		}
	}
	return ""
}

// ancestorPeeks finds out which locks the processes above this one hold. Calls share its answers,
// since thousands of them may want the same name.
type ancestorPeeks struct {
	mutex  sync.Mutex
	byName map[string]*ancestorPeek
}

type ancestorPeek struct {
	sent     time.Time
	answered *result
	holders  []Party
}

// holding returns none if the daemon does not say, and the call then goes on waiting.
func (peeks *ancestorPeeks) holding(ctx context.Context, c *Client, name string) []Party {
	peeks.mutex.Lock()
	peek := peeks.byName[name]
	if peek == nil || peek.answered.settled() && time.Since(peek.sent) > peekInterval/2 {
		peek = &ancestorPeek{sent: time.Now(), answered: new(result)}
		peeks.byName[name] = peek
		go func() {
			info, err := c.Peek(context.Background(), name, Everywhere())
			ancestors := ancestry()
			for _, holder := range info.Holders {
				if placeOf(int(holder.PID), ancestors) >= 0 {
					peek.holders = append(peek.holders, holder)
				}
			}
			peek.answered.settle(err)
		}()
	}
	peeks.mutex.Unlock()
	select {
	case <-peek.answered.done():
		return peek.holders
	case <-ctx.Done():
		return nil
	}
}
