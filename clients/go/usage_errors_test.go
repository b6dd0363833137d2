package distrilock

import (
	"encoding/json"
	"log"
	"os"
	"strings"
	"testing"
	"time"
)

// soleAdmin is for tests that change the package's state, and so cannot run beside others.
func soleAdmin(t *testing.T) *Client {
	d := startDaemon()
	t.Cleanup(d.stop)
	return connected(t, Config{Server: d.unix})
}

// Each call with an empty value, a forgotten option or a missing unit fails, and says why.
func TestUsageErrorsAreRefused(t *testing.T) {
	c := connected(t, Config{Server: daemonFor(t).unix})
	for advice, err := range map[string]error{
		"lock name":      errorOf(c.Lock(background, "")),
		"a,b":            errorOf(c.Lock(background, "a,b")),
		"not 0":          errorOf(c.LockAll(background, nil)),
		"2 of 0 slots":   errorOf(c.Lock(background, "a", Take(2))),
		"need a number":  errorOf(c.Lock(background, "a", Slots(0))),
		"how much":       errorOf(c.Lock(background, "a", Pool(1, nil), Take(2))),
		"not among them": errorOf(c.Lock(background, "rig", Pool(1, nil, "rigs"))),
		"call's names":   errorOf(c.LockAll(background, []string{"a", "gpu"}, Resource("gpus"))),
		"has to wait":    errorOf(c.TryLock(background, "a", Replace(ReplaceAll))),
		"give it a unit": errorOf(Config{StopWithin: 30}.Connect(background)),
		"not a host":     errorOf(c.Configure(background, SetHosts("a", "db1,db2"))),
		"not a member":   errorOf(c.Configure(background, RemoveMember("rig", ""))),
		"needs a reason": errorOf(c.Configure(background, SetPause("a", Pause{}))),
		"in the past":    errorOf(c.Configure(background, SetPause("a", Pause{Reason: "r", Until: time.UnixMilli(2e9)}))),
	} {
		says(t, err, advice)
	}
}

// A call that was meant to wait is busy at once. That is logged, once.
func TestAWaitThatDoesNotWaitIsLogged(t *testing.T) {
	c := soleAdmin(t)
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)
	warned.Range(func(text, _ any) bool { warned.Delete(text); return true })
	must(c.Lock(background, "a"))
	is(t, errorOf(c.TryLock(background, "a")), ErrBusy)
	is(t, errorOf(c.Lock(background, "a", Wait(time.Millisecond))), ErrBusy)
	equal(t, logged.String(), "")
	for i := 0; i < 2; i++ {
		is(t, errorOf(c.Lock(background, "a", Wait(60))), ErrBusy)
		is(t, errorOf(c.TryLock(background, "a", Wait(time.Minute))), ErrBusy)
	}
	equal(t, strings.Count(logged.String(), "nanoseconds"), 1)
	equal(t, strings.Count(logged.String(), "TryLock ignores"), 1)
}

// The end of a window leaves the pause of an incident.
func TestOnePauseIsLifted(t *testing.T) {
	c, window := connected(t, Config{Server: daemonFor(t).unix}), Pause{Reason: "window"}
	must(c.Configure(background, SetPause("a", Pause{Reason: "incident"}), SetPause("a", window)))
	must(c.Configure(background, LiftPause("a", window)))
	pauses := must(c.SettingsOf(background, "a")).Pauses
	equal(t, []any{len(pauses), pauses[0].Reason}, []any{1, "incident"})
}

// The client finds the same names as all others, and the daemon judges it by them.
func TestAHostIsKnownByItsDomain(t *testing.T) {
	var cases []struct {
		Host, File string
		Names      []string
	}
	check(json.Unmarshal(must(os.ReadFile("../conformance/host-names.json")), &cases))
	for _, each := range cases {
		equal(t, hostNamesIn(each.Host, each.File), each.Names)
	}
	host := must(os.Hostname())
	short, _, _ := strings.Cut(host, ".")
	defer func(before string) { hostsFile = before }(hostsFile)
	hostsFile = written(t.TempDir()+"/hosts", "127.0.1.1 "+short+".test "+host)
	c := soleAdmin(t)
	must(c.Configure(background, SetHosts("a", "*.test"), SetHosts("b", short+".prod")))
	must(c.Lock(background, "a"))
	is(t, errorOf(c.Lock(background, "b")), ErrWrongHost)
}
