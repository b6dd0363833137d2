package distrilock

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

// player plays a script of clients/conformance/sessions.json.
type player struct {
	*session
	claims     map[string]*claim
	unanswered map[string][]*message
}

func TestASessionBehavesAsTheSharedScriptsSay(t *testing.T) {
	var scripts map[string][]map[string]json.RawMessage
	check(json.Unmarshal(must(os.ReadFile("../conformance/sessions.json")), &scripts))
	equal(t, len(scripts) > 0, true)
	for title, steps := range scripts {
		p := player{newSession("db1", defaultTiming), map[string]*claim{}, map[string][]*message{}}
		for i, members := range steps {
			t.Run(fmt.Sprint(title, "/", i), func(t *testing.T) {
				p.act(&message{members: members})
				p.tick()
				p.compare(t, &message{members: members})
			})
		}
	}
}

func (p player) act(step *message) {
	p.advance(maxOf(p.now, step.duration("at")))
	switch op := step.text("answer"); {
	case step.has("event"):
		p.receive(step)
	case op != "":
		step.members["id"], p.unanswered[op] = p.unanswered[op][0].members["id"], p.unanswered[op][1:]
		if !step.has("ok") {
			step.members["ok"] = []byte("true")
		}
		p.receive(step)
	case step.has("acquire"):
		var wanted []Wanted
		for _, name := range append(member[[]string](step, "acquire"), strings.Fields(step.text("acquire"))...) {
			wanted = append(wanted, Wanted{Name: name})
		}
		options, called := []Option{Wait(0)}, wanted[0].Name
		if member[bool](step, "wait") {
			options = nil
		}
		if step.has("as") {
			called = step.text("as")
		}
		p.claims[called] = p.acquire(must(newAcquireParams(wanted, options)), func(error) {})
	case step.has("release"), step.has("abandon"):
		p.release(p.claims[step.text("release")+step.text("abandon")])
	}
}

func (p player) compare(t *testing.T, step *message) {
	said, lines := []string{}, newLines(bytes.NewReader(p.requests.takeOutbox(nil)))
	for request, err := readMessage(lines); err == nil; request, err = readMessage(lines) {
		op, names := request.text("op"), request.text("lock")+strings.Join(member[[]string](request, "locks"), " ")
		said, p.unanswered[op] = append(said, strings.TrimSpace(op+" "+names)), append(p.unanswered[op], request)
	}
	if step.has("says") {
		equal(t, said, member[[]string](step, "says"))
	}
	for name, want := range member[map[string]string](step, "is") {
		equal(t, standing(p.claims[name]), want)
	}
	for name, want := range member[map[string]uint64](step, "until") {
		equal(t, minOf(p.deadline, p.claims[name].until()), fromMS(want))
	}
	if want, found := step.span("next_tick"); found {
		equal(t, p.nextTick(), want)
	} else if step.members["next_tick"] != nil {
		equal(t, p.nextTick(), never)
	}
	if step.has("ended") {
		equal(t, p.state.hasEnded(), member[bool](step, "ended"))
	}
}

func standing(c *claim) string {
	select {
	case <-c.acquired.done():
	default:
		return "waits"
	}
	switch {
	case errors.Is(c.acquired.err, ErrAlreadyHeld):
		return "already held"
	case c.acquired.err != nil || c.lost != nil:
		return "lost"
	}
	return "held"
}

func parsed(line string) *message { return must(readMessage(newLines(strings.NewReader(line + "\n")))) }

func TestTimesFitTheDaemon(t *testing.T) {
	const s = time.Second
	nfs := parsed(`{"dead_after_ms":45000,"stop_ms":2000,"valid_ms_min":6000}`)
	equal(t, must(fitTiming(Config{}, nfs)), timing{silenceMax: 20 * s, stopWithin: 5 * s, heartbeat: 5 * s, extraStopTime: 3 * s})
	slow := must(fitTiming(Config{StopWithin: 40 * s}, nfs))
	is(t, slow.tooSlow, ErrTooSlow)
	equal(t, slow.silenceMax.Milliseconds(), 4909)
	is(t, errorOf(fitTiming(Config{StopWithin: 45 * s}, nfs)), ErrTooSlow)
	is(t, errorOf(fitTiming(Config{}, parsed(`{"dead_after_ms":-1}`))), errProtocol)
	equal(t, must(fitTiming(Config{}, parsed(`{"dead_after_ms":18446744073709551615}`))), defaultTiming)
}

func TestASlowProgramStopsEarlier(t *testing.T) {
	s := newSession("db1", defaultTiming)
	s.timing.extraStopTime = 3 * time.Second
	c := s.acquire(must(newAcquireParams([]Wanted{{Name: "a"}}, []Option{Wait(0)})), func(error) {})
	s.receive(parsed(`{"id":2,"ok":true,"lock":"a","valid_ms":9000}`))
	equal(t, c.until(), 6*time.Second)
	s.receive(parsed(`{"event":"suspect","lock":"a","valid_ms":2000}`))
	is(t, c.err(), ErrLost)
}

func TestAfterNonsenseTheConnectionStaysForTheTimeToStop(t *testing.T) {
	s := newSession("db1", defaultTiming)
	c := s.acquire(must(newAcquireParams([]Wanted{{Name: "a"}}, nil)), func(error) {})
	s.receive(parsed(`{"id":2,"ok":true,"lock":"a"}`))
	s.receive(parsed(`{"id":99,"ok":true}`))
	is(t, c.err(), ErrLost)
	equal(t, s.over(), false)
	s.advance(defaultTiming.stopWithin)
	equal(t, s.over(), true)
}

func TestBoottimeIsAvailableAndBothClocksAdvance(t *testing.T) {
	equal(t, hasBoottime, true)
	for _, clock := range []func() instant{newClock(), portableClock()} {
		began := clock()
		eventually("time passes", func() bool { return clock() > began+time.Millisecond })
	}
}
