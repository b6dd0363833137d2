package distrilock

import (
	"fmt"
	"regexp"
	"strings"
	"time"
)

const (
	namesMax    = 64
	slotsMax    = 1024
	sequenceMax = 1<<53 - 1
)

// want is a name with its mode, and grant what it has got. Programs may write [Wanted] and [Grant]
// without keys, so those cannot have more fields.
type want struct {
	Wanted
	pool *poolOption
}

type grant struct {
	Grant
	isPool bool
	share  Share
}

// acquireParams is a valid acquire.
type acquireParams struct {
	wanted                        []want
	pools                         []poolOption
	names, resources, noWait      []string
	sequence                      *uint64
	wait                          *time.Duration
	slots, take                   *int
	priority                      int
	replace                       Replacing
	shared, fence, sameConnection bool
	ignoresWait                   bool

	// Room for one name saves two allocations.
	firstWant [1]want
	firstName [1]string
}

func newAcquireParams(wanted []Wanted, options []Option) (*acquireParams, error) {
	a := &acquireParams{}
	a.wanted, a.names = a.firstWant[:0], a.firstName[:0]
	for _, option := range options {
		if option != nil {
			option(a)
		}
	}
	switch {
	case len(wanted) == 0 || len(wanted) > namesMax:
		return nil, failf(ErrBadRequest, "name 1 to %d locks, not %d", namesMax, len(wanted))
	case a.slots != nil && *a.slots < 1, a.take != nil && *a.take < 1:
		return nil, failf(ErrBadRequest, "Slots and Take need a number from 1 to %d", slotsMax)
	case a.priority < -100 || a.priority > 100:
		return nil, failf(ErrBadRequest, "a priority is from -100 to 100, not %d", a.priority)
	case a.replace != "" && a.replace != ReplaceWaiting && a.replace != ReplaceAll:
		return nil, failf(ErrBadRequest, "Replace takes ReplaceWaiting or ReplaceAll, not %.40q", a.replace)
	case a.replace != "" && !a.waits():
		return nil, failf(ErrBadRequest, "a request with Replace has to wait; give it time to do so")
	case a.sequence != nil && *a.sequence > sequenceMax:
		return nil, failf(ErrBadRequest, "a sequence number is from 0 to 2^53-1, not %d", *a.sequence)
	}
	for _, w := range wanted {
		if err := a.add(w); err != nil {
			return nil, err
		}
	}
	if !a.hasSome(a.resources) || !a.hasSome(a.noWait) {
		return nil, failf(ErrBadRequest, "Resource and NoWait each take some of the call's names, but not all")
	}
	if err := a.checkPools(); err != nil {
		return nil, err
	}
	return a, nil
}

// hasSome reports whether these are names of the request, and leave at least one out.
func (a *acquireParams) hasSome(names []string) bool {
	if len(names) == 0 {
		return true
	}
	distinct := map[string]bool{}
	for _, name := range names {
		if distinct[name] = true; !contains(a.names, name) {
			return false
		}
	}
	return len(distinct) < len(a.names)
}

// firstOwnName returns the first name that is not a resource. A valid request has one.
func (a *acquireParams) firstOwnName() string {
	i := 0
	for contains(a.resources, a.names[i]) {
		i++
	}
	return a.names[i]
}

func contains(names []string, name string) bool {
	for _, each := range names {
		if each == name {
			return true
		}
	}
	return false
}

func (a *acquireParams) add(w Wanted) error {
	if err := checkName(w.Name); err != nil {
		return err
	}
	pool, isPlain := a.poolOf(w), w == Wanted{Name: w.Name}
	if pool != nil && !isPlain {
		return failf(ErrBadRequest, "%s: a pool has no Shared, Slots or Take; Pool says how much to take", w.Name)
	}
	if pool == nil && isPlain {
		w.Shared = a.shared
		if a.slots != nil {
			w.Slots = *a.slots
		}
		if a.take != nil {
			w.Take = *a.take
		}
	}
	if w.Slots > 0 && w.Take == 0 {
		w.Take = 1
	}
	switch {
	case w.Take < 0 || w.Take > w.Slots || w.Slots > slotsMax:
		return failf(ErrBadRequest, "%s: cannot take %d of %d slots; Slots is from 1 to %d, and Take from 1 to Slots",
			w.Name, w.Take, w.Slots, slotsMax)
	case w.Shared && w.Slots > 0:
		return failf(ErrBadRequest, "%s: a lock is shared or has slots; choose one", w.Name)
	case contains(a.names, w.Name):
		return failf(ErrBadRequest, "the lock %s is named twice; name it once", w.Name)
	}
	a.wanted, a.names = append(a.wanted, want{w, pool}), append(a.names, w.Name)
	return nil
}

func (a *acquireParams) waits() bool { return a.wait == nil || *a.wait > 0 }

// isImmediate reports whether a call that waits has to reach the daemon without waiting for its
// turn: to replace the calls before it, or to learn that a name is busy.
func (a *acquireParams) isImmediate() bool { return a.replace != "" || a.noWait != nil && a.waits() }

// isRepeatable reports whether it does no harm if a daemon acts on a request that was given up.
func (a *acquireParams) isRepeatable() bool { return a.replace == "" && a.sequence == nil }

// since returns the request with what is left of a wait that began then.
func (a *acquireParams) since(began time.Time) *acquireParams {
	if a.wait == nil || !a.waits() {
		return a
	}
	again := *a
	Wait(maxOf(*a.wait-time.Since(began), time.Millisecond))(&again)
	return &again
}

func (w want) describe(members object) {
	members["lock"] = w.Name
	if w.pool != nil {
		if members["mode"], members["take"] = "pool", w.pool.take; w.pool.where != nil {
			members["where"] = w.pool.where
		}
	}
	if w.Shared {
		members["mode"] = "shared"
	}
	if w.Slots > 0 {
		members["slots"] = w.Slots
	}
	if w.Take > 1 {
		members["take"] = w.Take
	}
}

// describe fills in the request. It leaves out what is at its default: older daemons refuse members
// that they do not know.
func (a *acquireParams) describe(request object, stopWithin time.Duration) {
	if len(a.wanted) == 1 {
		a.wanted[0].describe(request)
	} else {
		locks := make([]any, len(a.wanted))
		for i, w := range a.wanted {
			members := object{}
			w.describe(members)
			// Otherwise the mark means nothing to the daemon, and an older one would refuse it.
			if contains(a.resources, w.Name) && (a.replace != "" || a.sequence != nil) {
				members["resource"] = true
			}
			if contains(a.noWait, w.Name) && a.waits() {
				members["wait"] = false
			}
			if locks[i] = w.Name; len(members) > 1 {
				locks[i] = members
			}
		}
		request["locks"] = locks
	}
	request["op"], request["wait_ms"] = "acquire", nil
	if a.wait != nil {
		request["wait_ms"] = toMS(*a.wait)
	}
	if a.fence {
		request["fence"] = true
	}
	if a.priority != 0 {
		request["priority"] = a.priority
	}
	if a.replace != "" {
		request["replace"], request["stop_ms"] = a.replace, toMS(stopWithin)
	}
	if a.sequence != nil {
		request["sequence"] = *a.sequence
	}
}

// withoutPools matches how daemons up to 0.3 refuse a request for a pool.
var withoutPools = regexp.MustCompile(`"mode" is "pool"|unknown field .where.|did not match any variant`)

// explain completes the daemon's refusal of this request.
func (a *acquireParams) explain(refused *RefusedError, reply *message) error {
	if len(a.names) == 1 {
		refused.Lock = a.names[0]
	}
	const tooOld = "the daemon is too old for %s; upgrade it, or leave that option out"
	switch {
	case refused.Word == "deadlock" && member[bool](reply, "job"):
		return a.jobDeadlock(refused)
	case refused.Word != "bad_request":
	case a.pools != nil && withoutPools.MatchString(refused.Message):
		refused.Message = "the daemon is too old for pools; upgrade it"
	case strings.HasPrefix(refused.Message, "unknown field `sequence`"):
		refused.Message = fmt.Sprintf(tooOld, "Sequence")
	case (a.resources != nil || a.noWait != nil) && strings.Contains(refused.Message, "did not match any variant"):
		refused.Message = fmt.Sprintf(tooOld, "Resource and NoWait")
	}
	return refused
}

// granted reads a grant. If it is not what was asked for, reply.err says so.
func (a *acquireParams) granted(reply *message, room []grant) []grant {
	var grants []grant
	if len(a.wanted) == 1 {
		grants = append(room, a.decodeGrant(reply))
	} else {
		grants = each(reply, "locks", a.decodeGrant)
	}
	fits := len(grants) == len(a.wanted)
	for i := 0; fits && i < len(grants); i++ {
		g, w := grants[i], a.wanted[i]
		fits = g.Name == w.Name && g.Shared == w.Shared && len(g.Slots) == w.Take
		fits = fits && g.isPool == (w.pool != nil) && (!g.isPool || w.pool.fits(g.share))
		seen := map[int]bool{}
		for _, slot := range g.Slots {
			fits = fits && 0 <= slot && slot < w.Slots && !seen[slot]
			seen[slot] = true
		}
	}
	if !fits {
		reply.err = protocolError("a grant is not what was asked for")
	}
	return grants
}

func (a *acquireParams) decodeGrant(m *message) grant {
	mode := m.text("mode")
	g := grant{Grant: Grant{m.text("lock"), mode == "shared", member[[]int](m, "taken"), member[uint64](m, "fence")}}
	if g.isPool = mode == "pool"; g.isPool {
		g.share = Share{each(m, "members", decodeMember), decodeRanges(m)}
	}
	if g.Slots == nil && m.has("slot") {
		g.Slots = []int{member[int](m, "slot")}
	}
	known := mode == "" || mode == "exclusive" || g.Shared || g.isPool || mode == "slots" && g.Slots != nil
	if !known || a.fence && !m.has("fence") {
		m.err = protocolError("a grant has an unknown mode, or lacks its fence")
	}
	return g
}
