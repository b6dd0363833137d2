package distrilock

import (
	"fmt"
	"strconv"
	"strings"
)

// The daemon takes this many kinds of member in one request.
const kindsMax = 8

// Selector is one kind of member, for [PoolOf]. Its zero value is any one member.
type Selector struct {
	Take  int    // how many members; 0 means 1
	Where Labels // the labels that each must have

	among, except []string // among is nil for all members
}

// Among chooses from the members with these names, and those of earlier calls. With none at all,
// the call fails with [ErrBadRequest], instead of taking any member.
func (s Selector) Among(members ...string) Selector {
	s.among = append(append([]string{}, s.among...), members...)
	return s
}

// Except leaves out the members with these names.
func (s Selector) Except(members ...string) Selector {
	s.except = append(append([]string(nil), s.except...), members...)
	return s
}

// PoolOf makes one of the call's names a pool, and takes members of 1 to 8 kinds from it, all or
// none. The grant lists them kind by kind.
func PoolOf(name string, kinds ...Selector) Option {
	option := poolOption{names: []string{name}}
	option.take, option.where, option.err = encodeKinds(kinds)
	return func(a *acquireParams) { a.pools = append(a.pools, option) }
}

func (s Selector) check() error {
	if s.Take < 0 || s.Take > poolTakeMax {
		return failf(ErrBadRequest, "a Selector takes 1 to %d, not %d", poolTakeMax, s.Take)
	}
	if s.among != nil && len(s.among) == 0 {
		return failf(ErrBadRequest, "Among has no names; leave it out to choose from all members")
	}
	for _, name := range append(append([]string(nil), s.among...), s.except...) {
		if name == "" || strings.Contains(name, ",") {
			return failf(ErrBadRequest, "%.40q is not a member's name, which is not empty and has no comma", name)
		}
	}
	return nil
}

// encodeKinds returns the take and the where of a request.
func encodeKinds(kinds []Selector) (take int, where Labels, err error) {
	if len(kinds) == 0 || len(kinds) > kindsMax {
		return 0, nil, failf(ErrBadRequest, "PoolOf takes 1 to %d selectors, not %d", kindsMax, len(kinds))
	}
	where = Labels{}
	for i, kind := range kinds {
		if err := kind.check(); err != nil {
			return 0, nil, err
		}
		if kind.Take == 0 {
			kind.Take = 1
		}
		take += kind.Take
		prefix := ""
		if len(kinds) > 1 {
			prefix = fmt.Sprintf("%d/", i+1)
			where[prefix+"@take"] = strconv.Itoa(kind.Take)
		}
		for key, value := range kind.Where {
			where[prefix+key] = value
		}
		if kind.among != nil {
			where[prefix+"@member"] = strings.Join(kind.among, ",")
		}
		if kind.except != nil {
			where[prefix+"@except"] = strings.Join(kind.except, ",")
		}
	}
	return take, where.clone(), nil
}

// kinds returns what a request asks for, in the order in which a grant lists the members.
func (p *poolOption) kinds() (kinds []Selector) {
	for {
		prefix := fmt.Sprintf("%d/", len(kinds)+1)
		switch take, err := strconv.Atoi(p.where[prefix+"@take"]); {
		case err == nil:
			kinds = append(kinds, decodeKind(take, prefix, p.where))
		case kinds == nil:
			return []Selector{decodeKind(p.take, "", p.where)}
		default:
			return kinds
		}
	}
}

func decodeKind(take int, prefix string, where Labels) Selector {
	kind := Selector{Take: take, Where: Labels{}}
	for key, value := range where {
		switch own := strings.TrimPrefix(key, prefix); {
		case !strings.HasPrefix(key, prefix), own == "@take":
		case own == "@member":
			kind.among = strings.Split(value, ",")
		case own == "@except":
			kind.except = strings.Split(value, ",")
		default:
			kind.Where[own] = value
		}
	}
	return kind
}

func (s Selector) isAny() bool { return len(s.Where) == 0 && s.among == nil && s.except == nil }

func (s Selector) matches(m Member) bool {
	return m.Labels.include(s.Where) && (s.among == nil || contains(s.among, m.Name)) && !contains(s.except, m.Name)
}

// needsOneOf reports whether the request names its members, and too few of them are left without
// those that are held. Labels make nothing certain: only the daemon knows what else the pool has.
func (p *poolOption) needsOneOf(held []Member) bool {
	for _, kind := range p.kinds() {
		left := map[string]bool{}
		for _, name := range kind.among {
			if !contains(kind.except, name) {
				left[name] = true
			}
		}
		named := len(left)
		for _, m := range held {
			delete(left, m.Name)
		}
		if len(left) < kind.Take && kind.Take <= named {
			return true
		}
	}
	return false
}
