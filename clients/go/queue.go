package distrilock

import (
	"container/heap"
	"reflect"
	"sort"
	"sync"
	"time"
)

const (
	// A priority of 1 counts as having arrived this much earlier (docs/reference/protocol.md,
	// Priority).
	priorityStep = 10 * time.Minute
	// While this many calls of a queue ask the daemon, no other one asks before its turn.
	admittedMax = 4
)

// queues decides when calls that compete for a name may ask the daemon. Each request takes a
// connection, so only the first call asks. It grants nothing: every lock comes from the daemon,
// whose queue is fair to other programs.
type queues struct {
	began time.Time

	mutex sync.Mutex
	byKey map[queueKey]*callQueue
	spare *callQueue // an empty one, since most queues last for only one call
	calls uint64
}

func newQueues() *queues { return &queues{began: time.Now(), byKey: map[queueKey]*callQueue{}} }

// callKind separates calls that must not wait for each other.
type callKind int

const (
	waiting   callKind = iota
	trying             // must not stand behind a call that waits
	immediate          // see isImmediate
)

type queueKey struct {
	names string
	kind  callKind
}

type callQueue struct {
	key    queueKey
	asking []*queueEntry // more than one if a later call has a higher priority, or asks early
	behind entryHeap
}

// queueEntry is the position of a call in its queue.
type queueEntry struct {
	params       *acquireParams
	conflictName want // the last name of the key
	nested       bool // the call belongs to the work under another lock
	queued       bool // it could not ask the daemon at once
	arrival      time.Duration
	number       uint64

	queue            *callQueue // nil once it has left
	index            int        // in callQueue.behind
	admitted         result     // it may ask the daemon; an error is the answer that it would get
	callsAtAdmission uint64     // how many calls there were when it was admitted
}

func (t *queueEntry) before(other *queueEntry) bool {
	return t.arrival < other.arrival || t.arrival == other.arrival && t.number < other.number
}

func (w want) exclusive() bool { return !w.Shared && w.Slots == 0 && w.pool == nil }

// queueNames returns the names that decide a call's queue. The daemon takes names in the order of
// their bytes, so two calls certainly stand in line only if they agree up to an exclusive name.
// Queueing them for a later name could make a deadlock that the daemon would not have.
func (a *acquireParams) queueNames() (names string, last want) {
	sorted := a.wanted
	if len(sorted) > 1 {
		copied := append([]want(nil), sorted...)
		sort.Slice(copied, func(i, j int) bool { return copied[i].Name < copied[j].Name })
		sorted = copied
	}
	for _, last = range sorted {
		if names != "" {
			names += " "
		}
		if names += last.Name; last.exclusive() {
			break
		}
		if last.pool != nil {
			names += " " + last.pool.queueKey()
		}
	}
	return names, last
}

// join queues a call. A try behind a call that waits for a conflicting lock is refused as busy,
// unless it has a sequence number: only the daemon knows whether that is outdated.
func (qs *queues) join(t *queueEntry, server string) *queueEntry {
	a := t.params
	if a.sameConnection {
		t.admitted.settle(nil)
		return t
	}
	var key queueKey
	key.names, t.conflictName = a.queueNames()
	qs.mutex.Lock()
	defer qs.mutex.Unlock()
	qs.calls++
	t.number, t.arrival = qs.calls, time.Since(qs.began)-time.Duration(a.priority)*priorityStep
	switch {
	case a.isImmediate():
		key.kind, t.arrival = immediate, 0
	case !a.waits() && a.sequence == nil && qs.byKey[key].excludes(t):
		t.admitted.settle(&RefusedError{server, "busy", "another call of this client is acquiring the lock", t.conflictName.Name})
		return t
	case !a.waits():
		key.kind, t.arrival = trying, 0
	}
	q := qs.queueOf(key)
	t.queue = q
	heap.Push(&q.behind, t)
	if key.kind == waiting && q.mismatches(t) {
		qs.admit(t) // The daemon refuses it at once.
	}
	qs.advance(q)
	t.queued = !t.admitted.settled()
	return t
}

func (qs *queues) queueOf(key queueKey) *callQueue {
	q := qs.byKey[key]
	if q == nil {
		if q, qs.spare = qs.spare, nil; q == nil {
			q = &callQueue{}
		}
		q.key, qs.byKey[key] = key, q
	}
	return q
}

func (q *callQueue) excludes(t *queueEntry) bool {
	if q == nil {
		return false
	}
	for _, other := range q.asking {
		if other.before(t) && (other.conflictName.exclusive() || t.conflictName.exclusive()) {
			return true
		}
	}
	return false
}

func (q *callQueue) mismatches(t *queueEntry) bool {
	if len(q.asking) == 0 || len(q.asking) >= admittedMax {
		return false
	}
	first := q.asking[0].conflictName
	return !first.exclusive() && !t.conflictName.exclusive() && first.Slots != t.conflictName.Slots
}

// hasEarlier reports whether a call that asks the daemon comes before this one.
func (q *callQueue) hasEarlier(t *queueEntry) bool {
	for _, other := range q.asking {
		if other.before(t) {
			return true
		}
	}
	return false
}

func (qs *queues) admit(t *queueEntry) {
	heap.Remove(&t.queue.behind, t.index)
	t.queue.asking, t.callsAtAdmission = append(t.queue.asking, t), qs.calls
	t.admitted.settle(nil)
}

// advance admits the next call. It must run after every change of a queue.
func (qs *queues) advance(q *callQueue) {
	if len(q.behind) > 0 && !q.hasEarlier(q.behind[0]) {
		qs.admit(q.behind[0])
	}
	if len(q.asking) == 0 {
		delete(qs.byKey, q.key)
		qs.spare = q
	}
}

func (q *callQueue) remove(t *queueEntry) {
	for i, other := range q.asking {
		if other == t {
			q.asking = append(q.asking[:i], q.asking[i+1:]...)
			return
		}
	}
	heap.Remove(&q.behind, t.index)
}

// leave removes an entry from its queue. With an error, it also fails each queued call for which
// the function answers returns true.
func (qs *queues) leave(t *queueEntry, err error, answers func(other *queueEntry) bool) {
	qs.mutex.Lock()
	defer qs.mutex.Unlock()
	q := t.queue
	if q == nil {
		return
	}
	q.remove(t)
	t.queue = nil
	if err != nil && answers != nil {
		for _, other := range append([]*queueEntry(nil), q.behind...) {
			if answers(other) {
				q.remove(other)
				other.queue = nil
				other.admitted.settle(err)
			}
		}
	}
	qs.advance(q)
}

// alsoBusy reports whether the refusal of one try also answers a queued try. The queued one has to
// be older than the refused request, or its caller may have seen a later release.
func (t *queueEntry) alsoBusy(other *queueEntry) bool {
	return other.number <= t.callsAtAdmission && other.params.priority <= t.params.priority &&
		reflect.DeepEqual(other.params.wanted, t.params.wanted) && reflect.DeepEqual(other.params.sequence, t.params.sequence)
}

// yield requeues an admitted call if another one comes first, and reports whether it did. A call
// that was overtaken keeps its request, which the daemon grants between two calls of a higher
// priority.
func (qs *queues) yield(t *queueEntry) bool {
	qs.mutex.Lock()
	defer qs.mutex.Unlock()
	q := t.queue
	owes := false
	for i := 0; q != nil && i < len(q.asking); i++ {
		// A call for more names may just have let go of this one to end a cycle.
		owes = owes || q.asking[i].before(t) && len(q.asking[i].params.names) <= len(t.params.names)
	}
	if !owes {
		return false
	}
	q.remove(t)
	t.admitted = result{}
	heap.Push(&q.behind, t)
	qs.advance(q)
	return true
}

// admitEarly admits a call before its turn, unless too many ask already. Places are kept for nested
// calls, since only they can be told of a cycle.
func (qs *queues) admitEarly(t *queueEntry) {
	qs.mutex.Lock()
	defer qs.mutex.Unlock()
	q := t.queue
	if q != nil && !t.admitted.settled() && (len(q.asking) == 1 || t.nested && len(q.asking) < admittedMax) {
		qs.admit(t)
	}
}

func (qs *queues) empty() bool {
	qs.mutex.Lock()
	defer qs.mutex.Unlock()
	return len(qs.byKey) == 0
}

// entryHeap is a [heap.Interface] whose top is the next call.
type entryHeap []*queueEntry

func (h entryHeap) Len() int           { return len(h) }
func (h entryHeap) Less(i, j int) bool { return h[i].before(h[j]) }

func (h entryHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *entryHeap) Push(t any) {
	t.(*queueEntry).index = len(*h)
	*h = append(*h, t.(*queueEntry))
}

func (h *entryHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	return t
}
