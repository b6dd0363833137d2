package distrilock

import (
	"context"
	"errors"
	"strings"
	"time"
)

// entriesMax is more than the settings or the history of any daemon have. A server that invents
// them without end must not fill the memory.
const entriesMax = 2_000_000

// Settings is what the lock directory keeps for a name.
type Settings struct {
	Name    string   // a lock name, or a pattern, which has only pauses
	Size    int      // of a pool without members
	Members []Member // in the order of their names
	Hosts   []string // those that may hold it; none means all
	Pauses  []Pause  // its own first, and then those of members

	FixedOrder bool // see [SetFixedOrder]
	PauseAfter int  // see [SetPauseAfter]
}

// Pause lets holders finish, and grants nothing new.
type Pause struct {
	Member string    // the member of a pool that is paused; empty for the whole name
	Reason string    // for people
	Until  time.Time // when it ends by itself; zero for never

	// The daemon fills these in.
	By      string
	Since   time.Time
	Pattern string // in a [LockInfo]: the paused pattern that the lock matches
	Owner   string // the verified identity that has made a reservation

	allow string // one identity a line, since programs compare pauses with ==
}

// Allowed returns the identities that may pass the pause, if it is a reservation.
func (p Pause) Allowed() []string {
	if p.allow == "" {
		return nil
	}
	return strings.Split(p.allow, "\n")
}

// A Change is one step of [Client.Configure].
type Change struct{ members object }

// SetSize gives a pool this many slots.
func SetSize(name string, size int) Change {
	return Change{object{"do": "set", "name": name, "size": size}}
}

// SetMembers adds members to a pool. Those that it has keep their other labels, and an empty value
// removes a label.
func SetMembers(name string, members ...Member) Change {
	objects := make([]object, len(members))
	for i, m := range members {
		if objects[i] = (object{"name": m.Name}); len(m.Labels) > 0 {
			objects[i]["labels"] = m.Labels.clone()
		}
	}
	return Change{object{"do": "set", "name": name, "members": objects}}
}

// SetHosts lets only these hosts hold a name. Without any, it lets all.
func SetHosts(name string, hosts ...string) Change {
	return Change{object{"do": "set", "name": name, "hosts": append([]string{}, hosts...)}}
}

// SetFixedOrder makes a pool grant its first free member, with 2 before 10. By default, members
// take turns.
func SetFixedOrder(name string, isFixed bool) Change {
	return Change{object{"do": "policy", "name": name, "fixed_order": isFixed}}
}

// SetPauseAfter makes a pool pause a member after this many failed jobs in a row, or never with 0.
// See [Lock.Report].
func SetPauseAfter(name string, failures int) Change {
	return Change{object{"do": "policy", "name": name, "pause_after": failures}}
}

// RemoveSettings removes the size, the members and the hosts of a name. Its pauses stay.
func RemoveSettings(name string) Change { return Change{object{"do": "remove", "name": name}} }

// RemoveMember removes one member of a pool.
func RemoveMember(name, member string) Change {
	return Change{object{"do": "remove", "name": name, "members": []string{member}}}
}

// ClearSettings removes the sizes, members and hosts of all names. Pauses stay.
func ClearSettings() Change { return Change{object{"do": "clear"}} }

// SetPause pauses a name, a pattern or one member of a pool. The pause needs a Reason. A
// reservation that you have read stays one.
func SetPause(name string, pause Pause) Change {
	change := Resume(name, pause.Member)
	change.members["do"], change.members["reason"] = "pause", pause.Reason
	setTime(change.members, "until_unix_ms", pause.Until)
	if pause.allow != "" {
		change.members["do"], change.members["allow"] = "reserve", pause.Allowed()
	}
	return change
}

// Reserve sets a pause that these verified identities may pass, such as "unix:alice". "me" is the
// client's own.
func Reserve(name string, pause Pause, allow ...string) Change {
	change := SetPause(name, pause)
	change.members["do"], change.members["allow"] = "reserve", append([]string{}, allow...)
	return change
}

// LiftPause ends only the pause that has exactly this Reason and this Member.
func LiftPause(name string, pause Pause) Change {
	change := Resume(name, pause.Member)
	change.members["do"], change.members["reason"] = "lift", pause.Reason
	return change
}

// Resume ends all pauses of a member or, if that is empty, of the name or the pattern.
func Resume(name, member string) Change {
	members := object{"do": "resume", "name": name}
	if member != "" {
		members["member"] = member
	}
	return Change{members}
}

// Configured is the result of [Client.Configure].
type Configured struct {
	Revision    uint64        // how many changes the settings have had
	Changed     int           // how many names have other settings than before
	Unconfirmed []Unconfirmed // the daemons that are not known to honour the settings
}

// Unconfirmed is a daemon that has not confirmed a change.
type Unconfirmed struct {
	Node  string // its host; empty if the daemons could not be listed
	PID   uint32 // 0 if it is not known
	Cause string // earlier_release or no_answer
}

// Configure changes the settings of the lock directory, by all of these changes or by none. It
// returns once every daemon honours them, except those in [Configured.Unconfirmed].
func (c *Client) Configure(ctx context.Context, changes ...Change) (Configured, error) {
	parts, err := configureParts(changes)
	if err != nil {
		return Configured{}, err
	}
	select {
	case c.configuring <- struct{}{}:
		defer func() { <-c.configuring }()
	case <-ctx.Done():
		return Configured{}, ctx.Err()
	}
	var done Configured
	for i := 0; err == nil && i < len(parts); i++ {
		request := object{"op": "configure", "changes": parts[i]}
		if len(parts) > 1 {
			request["part"], request["more"] = i, i+1 < len(parts)
		}
		done, err = ask(ctx, c.main, nil, request, decodeConfigured)
	}
	return done, err
}

func decodeConfigured(m *message) Configured {
	return Configured{member[uint64](m, "revision"), member[int](m, "changed"),
		each(m, "unconfirmed", func(m *message) Unconfirmed {
			return Unconfirmed{m.text("node"), member[uint32](m, "pid"), m.text("cause")}
		})}
}

// Settings returns the settings of all names, in their order.
func (c *Client) Settings(ctx context.Context) ([]Settings, error) {
	return c.readSettings(ctx, object{"op": "settings"})
}

// SettingsOf returns the settings of one name, or of one pattern as it is written. If it has none,
// only Name is set.
func (c *Client) SettingsOf(ctx context.Context, name string) (Settings, error) {
	all, err := c.readSettings(ctx, object{"op": "settings", "lock": name})
	if len(all) == 0 {
		return Settings{Name: name}, err
	}
	return all[0], nil
}

func (c *Client) readSettings(ctx context.Context, request object) ([]Settings, error) {
	var all []Settings
	var revision uint64
	for read := 0; read <= entriesMax; read++ {
		after := ""
		if delete(request, "after"); len(all) > 0 {
			after = all[len(all)-1].Name
			request["after"] = after
		}
		page, isTorn, err := c.readSettingsPage(ctx, request)
		switch {
		case errors.Is(err, ErrLimit) && request["part"] == nil:
			request["part"] = 0 // A name is too large for one message. Daemons up to 0.4 have none such.
		case err != nil:
			return nil, err
		case isTorn, len(all) > 0 && page.revision != revision:
			all = nil // Half of a change must not be seen.
		case !page.more:
			return append(all, page.names...), nil
		case len(page.names) == 0 || page.names[len(page.names)-1].Name <= after:
			return nil, protocolError("the settings do not advance")
		default:
			all, revision, read = append(all, page.names...), page.revision, read+len(page.names)
		}
	}
	return nil, protocolError("the settings do not end")
}

// readSettingsPage joins the pieces of a large name. They are torn if the settings change between
// them.
func (c *Client) readSettingsPage(ctx context.Context, request object) (page settingsPage, isTorn bool, err error) {
	if page, err = ask(ctx, c.main, nil, request, decodeSettingsPage); len(page.names) == 0 {
		return page, false, err
	}
	whole := &page.names[len(page.names)-1]
	for part := 1; part < page.parts; part++ {
		piece, err := ask(ctx, c.main, nil, object{"op": "settings", "lock": whole.Name, "part": part}, decodeSettingsPage)
		if err != nil || piece.revision != page.revision {
			return page, true, err
		}
		if len(piece.names) != 1 || piece.names[0].Name != whole.Name || part+len(whole.Members)+len(whole.Pauses) > entriesMax {
			return page, true, protocolError("the settings do not end")
		}
		whole.Members = append(whole.Members, piece.names[0].Members...)
		whole.Pauses = append(whole.Pauses, piece.names[0].Pauses...)
	}
	return page, false, nil
}

type settingsPage struct {
	revision uint64
	names    []Settings
	more     bool
	parts    int
}

func decodeSettingsPage(m *message) settingsPage {
	names := each(m, "names", func(m *message) Settings {
		return Settings{
			Name: member[string](m, "name"), Size: member[int](m, "size"), Members: each(m, "members", decodeMember),
			Hosts: m.texts("hosts"), Pauses: each(m, "pauses", decodePause),
			FixedOrder: member[bool](m, "fixed_order"), PauseAfter: member[int](m, "pause_after"),
		}
	})
	return settingsPage{member[uint64](m, "revision"), names, member[bool](m, "more"), member[int](m, "parts")}
}

func decodePause(m *message) Pause {
	return Pause{
		Member: m.exactText("member"), Reason: m.text("reason"), Until: m.time("until_unix_ms"),
		By: m.text("by"), Since: m.time("since_unix_ms"), Pattern: m.text("pattern"),
		Owner: m.text("owner"), allow: strings.Join(m.texts("allow"), "\n"),
	}
}
