package distrilock

import (
	"context"
	"strings"
	"time"
)

// HistoryQuery is the question of [Client.History]. Its zero value asks for all that is kept.
type HistoryQuery struct {
	Name         string        // only this lock
	Since, Until time.Time     // the period, on the lock directory's clock
	Age          time.Duration // how long ago the period begins, in place of Since
	Summary      bool          // asks for a summary of each name in place of the events
	ByMember     bool          // asks for a summary of each member of a pool in their place
	Changes      bool          // asks for the pauses and the changes of the settings in their place
}

// History is what happened in a period, at all daemons of the lock directory.
type History struct {
	Now          time.Time        // on the lock directory's clock
	Since, Until time.Time        // the period, cut to the time for which there is a history
	Events       []HistoryEvent   // the latest request first
	Summaries    []HistorySummary // in the order of their names
	Changes      []HistoryChange  // the latest first
}

// HistoryChange is a pause, or a change of the settings.
type HistoryChange struct {
	Name string // a lock or a pattern
	What string // paused or changed; ignore other words
	At   time.Time
	By   string
	Text string // the reason, or what has changed

	// Of a pause. Until is its planned end, and EndedAt is zero while it lasts.
	Member         string
	Allow          []string
	Until, EndedAt time.Time
	Ended, EndedBy string

	// Of a change of a pool's size, or of the number of its members.
	Slots, SlotsBefore int
}

// HistoryEvent is a hold with the wait before it, or a wait without a grant.
type HistoryEvent struct {
	Name  string // of the lock
	Party Party  // who it was, and what it held or wanted

	// GrantedAt is zero if it was not granted, and EndedAt while it goes on.
	AskedAt, GrantedAt, EndedAt time.Time

	Ended    string // how, for people
	Status   *int   // the exit status of the job, if it was recorded
	Replaced bool   // by a newer request
}

// HistorySummary says how a name was used in a period.
type HistorySummary struct {
	Name                 string
	Slots                int           // its slots, or the size of the pool
	Busy                 float64       // from 0 to 1; slots count by their share
	Held                 time.Duration // the sum of all holds
	Runs, Failed, GaveUp int           // holds, those that are known to have failed, and waits in vain
	WaitMedian, WaitMax  time.Duration
	Users                []HistoryUser // the greatest first

	Member   string  // with [HistoryQuery.ByMember]
	Paused   float64 // from 0 to 1: how much was paused and unused, which Busy leaves out
	Replaced int     // holds and waits that a newer request has ended
}

// HistoryUser is somebody who has held a lock.
type HistoryUser struct {
	User string
	Runs int
	Held time.Duration
}

// History returns the holds and waits of a second or more. If some may be missing, it returns the
// others together with an error of the kind [ErrIncomplete].
func (c *Client) History(ctx context.Context, query HistoryQuery) (History, error) {
	request, err := query.request()
	if err != nil {
		return History{}, err
	}
	var all History
	var missing []string
	for cursors := map[string]bool{}; len(cursors)+len(all.Events)+len(all.Summaries)+len(all.Changes) <= entriesMax; {
		page, err := ask(ctx, c.main, nil, request, decodeHistoryPage)
		if err != nil {
			return History{}, err
		}
		if len(cursors) == 0 {
			// All pages are about the same period, however long they take.
			all.Now, all.Since, all.Until = page.Now, page.Since, page.Until
			delete(request, "age_ms")
			setTime(request, "since_ms", page.Since)
			setTime(request, "until_ms", page.Until)
		}
		all.Events, all.Summaries = append(all.Events, page.Events...), append(all.Summaries, page.Summaries...)
		all.Changes = append(all.Changes, page.Changes...)
		for _, why := range page.incomplete {
			if !contains(missing, why) {
				missing = append(missing, why)
			}
		}
		switch {
		case cursors[page.next]:
			return History{}, protocolError("the history does not advance")
		case page.next != "":
			cursors[page.next], request["after"] = true, page.next
		case missing != nil:
			return all, failf(ErrIncomplete, "the history is incomplete: %s", strings.Join(missing, "; "))
		default:
			return all, nil
		}
	}
	return History{}, failf(ErrLimit, "the history does not end; ask for a shorter period")
}

func (query HistoryQuery) request() (object, error) {
	request := object{"op": "history"}
	if query.Age < 0 || query.Age > 0 && !query.Since.IsZero() {
		return nil, failf(ErrBadRequest, "give either an Age above zero or Since")
	}
	if query.Name != "" {
		if err := checkName(query.Name); err != nil {
			return nil, err
		}
		request["lock"] = query.Name
	}
	if query.Age > 0 {
		request["age_ms"] = toMS(query.Age)
	}
	if query.ByMember {
		request["by_member"] = true
	}
	if query.Changes {
		request["settings"] = true
	}
	if query.Summary || query.ByMember {
		request["summary"] = true
	}
	setTime(request, "since_ms", query.Since)
	setTime(request, "until_ms", query.Until)
	return request, nil
}

type historyPage struct {
	History
	next       string
	incomplete []string
}

func decodeHistoryPage(m *message) historyPage {
	return historyPage{History{
		m.time("now_ms"), m.time("since_ms"), m.time("until_ms"),
		each(m, "events", decodeHistoryEvent), each(m, "summaries", decodeHistorySummary),
		each(m, "changes", decodeHistoryChange),
	}, member[string](m, "next"), m.texts("incomplete")}
}

func decodeHistoryEvent(m *message) HistoryEvent {
	party := decodeParty(m)
	party.Members = m.texts("members")
	return HistoryEvent{
		Name: m.text("lock"), Party: party, Ended: m.text("ended"), Status: member[*int](m, "status"),
		AskedAt: m.time("asked_at_ms"), GrantedAt: m.time("granted_at_ms"), EndedAt: m.time("ended_at_ms"),
		Replaced: member[bool](m, "replaced"),
	}
}

func decodeHistorySummary(m *message) HistorySummary {
	return HistorySummary{
		Name: m.text("lock"), Slots: member[int](m, "slots"), Busy: member[float64](m, "busy"), Held: m.duration("held_ms"),
		Runs: member[int](m, "runs"), Failed: member[int](m, "failed"), GaveUp: member[int](m, "gave_up"),
		WaitMedian: m.duration("wait_median_ms"), WaitMax: m.duration("wait_max_ms"),
		Member: m.exactText("member"), Paused: member[float64](m, "paused"), Replaced: member[int](m, "replaced"),
		Users: each(m, "users", func(m *message) HistoryUser {
			return HistoryUser{m.text("user"), member[int](m, "runs"), m.duration("held_ms")}
		}),
	}
}

func decodeHistoryChange(m *message) HistoryChange {
	return HistoryChange{
		Name: m.text("lock"), What: m.text("what"), At: m.time("at_ms"), By: m.text("by"), Text: m.text("text"),
		Member: m.exactText("member"), Allow: m.texts("allow"), Until: m.time("until_ms"),
		EndedAt: m.time("ended_at_ms"), Ended: m.text("ended"), EndedBy: m.text("ended_by"),
		Slots: member[int](m, "slots"), SlotsBefore: member[int](m, "slots_before"),
	}
}
