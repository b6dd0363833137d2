package distrilock

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

var (
	rpi4, x86  = Labels{"board_type": "rpi4"}, Labels{"board_type": "x86"}
	rig1, rig2 = Member{"rig1", Labels{"board_type": "rpi4", "tty": "/dev/ttyUSB0"}}, Member{"rig2", x86}
)

func withPools(t *testing.T) *Client {
	client := connected(t, Config{Server: daemonFor(t, "--history-bytes=1MiB").unix})
	done := must(client.Configure(background, SetMembers("rig", rig1, rig2), SetSize("licence", 4)))
	equal(t, done, Configured{Revision: done.Revision, Changed: 2})
	return client
}

func TestAGrantHasItsMembersAndSlots(t *testing.T) {
	client := withPools(t)
	lock := must(client.LockAll(background, []string{"job", "rig", "licence"}, Pool(1, rpi4, "rig"), Pool(3, nil, "licence")))
	equal(t, lock.Members(), []Member{rig1})
	equal(t, lock.Share("licence"), Share{Ranges: []SlotRange{{0, 3}}})
	info := must(client.Peek(background, "licence"))
	equal(t, info.Pool, &PoolUse{Size: 4, InUse: 3})
	equal(t, info.Holders[0].Take, 3)
	is(t, errorOf(client.TryLock(background, "licence", Pool(2, nil))), ErrBusy)
	is(t, errorOf(client.Lock(background, "licence", Pool(5, nil))), ErrMismatch)
	check(lock.Release())
}

// The other kind is granted even to the work under the first member.
func TestACallForABusyMemberHoldsUpNoOther(t *testing.T) {
	client := withPools(t)
	first := must(client.Lock(background, "rig", Pool(1, rpi4)))
	waiter := queue(client, "rig", Pool(1, rpi4))
	listed := must(client.List(background))[0]
	equal(t, listed.Holders[0].Members, []string{"rig1"})
	equal(t, listed.Waiters[0].Where, rpi4)
	equal(t, listed.Waiters[0].Why != "", true)
	equal(t, must(client.Lock(first.Context(), "rig", Pool(1, x86))).Members(), []Member{rig2})
	check(first.Release())
	equal(t, must(waiter()).Members(), []Member{rig1})
}

func TestAPauseAndAnotherHostAreToldFromAHolder(t *testing.T) {
	client, until := withPools(t), time.UnixMilli(time.Now().Add(time.Hour).UnixMilli())
	must(client.Configure(background, SetPause("deploy.*", Pause{Reason: "freeze", Until: until})))
	pause := must(client.Peek(background, "deploy.web")).Pause
	equal(t, *pause, Pause{Reason: "freeze", Until: until, Pattern: "deploy.*", By: pause.By, Since: pause.Since})
	is(t, errorOf(client.TryLock(background, "deploy.web")), ErrPaused, ErrBusy)
	is(t, errorOf(client.Lock(background, "deploy.web", Wait(50*time.Millisecond))), ErrPaused, ErrTimeout)
	must(client.Configure(background, Resume("deploy.*", ""), SetHosts("backup", "elsewhere.invalid")))
	must(client.TryLock(background, "deploy.web"))
	err := errorOf(client.TryLock(background, "deploy.web"))
	equal(t, errors.Is(err, ErrBusy) && !errors.Is(err, ErrPaused), true)
	is(t, errorOf(client.Lock(background, "backup")), ErrWrongHost)
}

func TestSettingsAreReadInPagesAndRemoved(t *testing.T) {
	client := withPools(t)
	var changes []Change
	for n := 0; n < 450; n++ {
		changes = append(changes, SetSize(fmt.Sprintf("%03d-%s", n, strings.Repeat("x", 200)), 1))
	}
	is(t, errorOf(client.Configure(background, changes...)), ErrLimit)
	must(client.Configure(background, changes[:225]...))
	must(client.Configure(background, append(changes[225:], RemoveSettings("licence"), RemoveMember("rig", "rig1"))...))
	equal(t, len(must(client.Settings(background))), 451)
	equal(t, must(client.SettingsOf(background, "rig")), Settings{Name: "rig", Members: []Member{rig2}})
	must(client.Configure(background, ClearSettings()))
	equal(t, must(client.SettingsOf(background, "rig")), Settings{Name: "rig"})
}

// A period that begins before the history does is incomplete.
func TestTheHistoryHasAHold(t *testing.T) {
	client := withPools(t)
	must(client.Lock(background, "rig", Pool(1, x86)))
	var events []HistoryEvent
	eventually("the hold is recorded", func() bool {
		events = must(client.History(background, HistoryQuery{Name: "rig"})).Events
		return events != nil
	})
	equal(t, events[0].Party.Members, []string{"rig2"})
	equal(t, !events[0].GrantedAt.IsZero() && events[0].EndedAt.IsZero(), true)
	history, err := client.History(background, HistoryQuery{Age: 24 * time.Hour, Summary: true})
	is(t, err, ErrIncomplete)
	equal(t, history.Summaries[0].Runs, 1)
}

// Only a nested call that needs the work's own member is a deadlock.
func TestMembersAreChosenByNameAndKind(t *testing.T) {
	client, phone := withPools(t), Member{"lab/Pixel 7\u200d", Labels{"plc:S7": "true"}}
	must(client.Configure(background, SetMembers("rig", phone)))
	kinds := PoolOf("rig", Selector{}.Except("rig1"), Selector{Where: phone.Labels}.Among(phone.Name))
	lock := must(client.LockAll(background, []string{"rig", "licence"}, kinds, Pool(1, nil, "licence")))
	equal(t, lock.Members(), []Member{rig2, phone})
	is(t, errorOf(client.Lock(lock.Context(), "rig", PoolOf("rig", Selector{}.Among("rig2")))), ErrDeadlock)
	either := PoolOf("rig", Selector{}.Among("rig2", "rig1"))
	inner := must(client.Lock(lock.Context(), "rig", either))
	equal(t, inner.Members(), []Member{rig1})
	is(t, errorOf(client.Lock(inner.Context(), "rig", either)), ErrDeadlock)
	check(lock.Release())
	shared := must(client.Lock(background, "licence", Shared()))
	is(t, errorOf(client.Lock(shared.Context(), "licence", Pool(1, nil))), ErrDeadlock)
}

func TestAFailedMemberIsPausedAndThenReserved(t *testing.T) {
	client := withPools(t)
	must(client.Configure(background, SetFixedOrder("rig", true), SetPauseAfter("rig", 1)))
	lock := must(client.Lock(background, "rig", Pool(1, rpi4)))
	check(lock.Report(background, 3))
	check(lock.Release())
	rig := must(client.SettingsOf(background, "rig"))
	equal(t, []any{rig.FixedOrder, rig.PauseAfter, rig.Pauses[0].Member}, []any{true, 1, "rig1"})
	must(client.Configure(background, Resume("rig", "rig1"), Reserve("rig", Pause{Member: "rig1", Reason: "repair"}, "me"),
		Reserve("rig", Pause{Member: "rig2", Reason: "demo"}, "token:sales")))
	check(must(client.TryLock(background, "rig", Pool(1, rpi4))).Release())
	is(t, errorOf(client.TryLock(background, "rig", Pool(1, x86))), ErrBusy)
	equal(t, must(client.SettingsOf(background, "rig")).Pauses[1].Allowed(), []string{"token:sales"})
	eventually("the failure is recorded", func() bool {
		rows := must(client.History(background, HistoryQuery{Name: "rig", ByMember: true})).Summaries
		return rows != nil && rows[0].Member == "rig1" && rows[0].Failed == 1
	})
	eventually("the reservation is recorded", func() (found bool) {
		for _, row := range must(client.History(background, HistoryQuery{Changes: true})).Changes {
			found = found || row.What == "paused" && row.Text == "demo" && contains(row.Allow, "token:sales")
		}
		return found
	})
}

func TestAPoolHasTenThousandMembers(t *testing.T) {
	client, phones := withPools(t), make([]Member, 10_000)
	for n := range phones {
		phones[n] = Member{fmt.Sprintf("phone%05d", n), Labels{"serial": fmt.Sprint(n)}}
	}
	must(client.Configure(background, SetMembers("phone", phones...)))
	equal(t, must(client.Settings(background))[1:], []Settings{{Name: "phone", Members: phones}, {Name: "rig", Members: []Member{rig1, rig2}}})
}

func TestWrongOptionsForPoolsAreNotSent(t *testing.T) {
	for _, options := range [][]Option{
		{Pool(0, nil)}, {Pool(1, nil), Take(2)}, {Pool(1, nil), Shared()}, {Pool(1, nil, "other")},
		{Pool(1, Labels{"a": strings.Repeat("x", 70_000)})},
		{PoolOf("a")}, {PoolOf("a", make([]Selector, 9)...)}, {PoolOf("a", Selector{Take: -1}, Selector{Take: 2})},
		{PoolOf("a", Selector{}.Among())}, {PoolOf("a", Selector{}.Except("x,y"))}, {PoolOf("other", Selector{})},
	} {
		is(t, errorOf(newAcquireParams([]Wanted{{Name: "a"}}, options)), ErrBadRequest)
	}
}
