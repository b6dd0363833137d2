package distrilock

import "fmt"

const (
	poolTakeMax   = 1_000_000
	whereBytesMax = 2048
)

// Labels describe a member of a pool, or the members that a call wants.
type Labels map[string]string

// Member is one of the things that a pool hands out.
type Member struct {
	Name   string
	Labels Labels
}

// SlotRange is Count slots of a pool that has a size. Slots are numbered from 0.
type SlotRange struct{ First, Count int }

// Share is what a lock has of a pool: members, or slots if the pool has a size.
type Share struct {
	Members []Member
	Ranges  []SlotRange
}

// PoolUse says how much of a pool is held, by all its holders.
type PoolUse struct {
	Size    int      // its size or the number of its members; 0 if the settings do not have it
	InUse   int      // more than Size for a while after the pool has shrunk
	Members []string // those that are held
}

// poolOption is one call of [Pool] or [PoolOf].
type poolOption struct {
	take  int
	where Labels
	names []string
	err   error // why it is not valid
}

// Pool takes this many slots or members of a pool, whose size or members come from its settings.
// Members must have the labels in where, which may be nil. The option applies to these of the
// call's names or, without any, to all that have no mode of their own. A request that the pool
// could never grant fails with [ErrMismatch].
func Pool(take int, where Labels, names ...string) Option {
	option := poolOption{take, where.clone(), names, nil}
	return func(a *acquireParams) { a.pools = append(a.pools, option) }
}

// Share returns what is held of the pool with this name.
func (l *Lock) Share(name string) (share Share) {
	for _, g := range l.claim.grants {
		if g.Name != name {
			continue
		}
		share.Ranges = append(share.Ranges, g.share.Ranges...)
		for _, m := range g.share.Members {
			share.Members = append(share.Members, Member{m.Name, m.Labels.clone()})
		}
	}
	return share
}

// Members returns the members that are held of the first pool.
func (l *Lock) Members() []Member {
	for _, w := range l.claim.params.wanted {
		if w.pool != nil {
			return l.Share(w.Name).Members
		}
	}
	return nil
}

func (labels Labels) clone() Labels {
	if len(labels) == 0 {
		return nil
	}
	copied := make(Labels, len(labels))
	for key, value := range labels {
		copied[key] = value
	}
	return copied
}

func (labels Labels) include(wanted Labels) bool {
	for key, value := range wanted {
		if own, found := labels[key]; !found || own != value {
			return false
		}
	}
	return true
}

// poolOf returns the last option that applies to a name, or nil.
func (a *acquireParams) poolOf(w Wanted) (found *poolOption) {
	for i, p := range a.pools {
		if contains(p.names, w.Name) || len(p.names) == 0 && w == (Wanted{Name: w.Name}) {
			found = &a.pools[i]
		}
	}
	return found
}

// checkPools runs once the names are known.
func (a *acquireParams) checkPools() error {
	isAll := true
	for _, w := range a.wanted {
		isAll = isAll && w.pool != nil
	}
	if isAll && (a.shared || a.slots != nil || a.take != nil) {
		return failf(ErrBadRequest, "Pool says how much to take, and does not go with Shared, Slots or Take")
	}
	for _, p := range a.pools {
		if p.err != nil {
			return p.err
		}
		bytes := 0
		for key, value := range p.where {
			bytes += len(key) + len(value)
		}
		if p.take < 1 || p.take > poolTakeMax || bytes > whereBytesMax {
			return failf(ErrBadRequest, "Pool takes 1 to %d, by labels and names of at most %d bytes", poolTakeMax, whereBytesMax)
		}
		for _, name := range p.names {
			if !contains(a.names, name) {
				return failf(ErrBadRequest, "Pool is for names of the call, and %.40q is not among them", name)
			}
		}
	}
	return nil
}

// queueKey keeps a call that needs a busy or paused member from holding up those that do not.
func (p *poolOption) queueKey() string { return fmt.Sprintf("(%d %q) ", p.take, p.where) }

// fits reports whether a grant is what was asked for.
func (p *poolOption) fits(share Share) bool {
	slots, matching := 0, map[string]bool{}
	for _, r := range share.Ranges {
		if slots += r.Count; r.First < 0 || r.Count < 0 || r.Count > p.take {
			return false
		}
	}
	rest, isAny := share.Members, true
	for _, kind := range p.kinds() {
		isAny = isAny && kind.isAny()
		for n := 0; n < kind.Take && len(rest) > 0; n, rest = n+1, rest[1:] {
			if rest[0].Name != "" && kind.matches(rest[0]) {
				matching[rest[0].Name] = true
			}
		}
	}
	if share.Members == nil {
		return slots == p.take && isAny
	}
	return slots == 0 && len(share.Members) == p.take && len(matching) == p.take
}

func decodeMember(m *message) Member { return Member{m.exactText("name"), member[Labels](m, "labels")} }

func decodeRanges(m *message) (ranges []SlotRange) {
	for _, pair := range member[[][2]int](m, "ranges") {
		ranges = append(ranges, SlotRange{pair[0], pair[1]})
	}
	return ranges
}

func decodePoolUse(m *message) PoolUse {
	return PoolUse{member[int](m, "size"), member[int](m, "in_use"), m.texts("members_in_use")}
}
