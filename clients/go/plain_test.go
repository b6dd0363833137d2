package distrilock

import (
	"encoding/json"
	"math"
	"math/rand"
	"testing"
)

const plainCases = 20_000

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.Intn(len(choices))] }

// mutated inserts, replaces or deletes something in up to two places.
func mutated(random *rand.Rand, text string) []byte {
	for edits := random.Intn(3); edits > 0; edits-- {
		from := random.Intn(len(text) + 1)
		to := from + random.Intn(3)
		if to > len(text) {
			to = len(text)
		}
		piece := pick(random, "", "0", "7", "-", "+", ".", "e", "_", " ", "\r", `"`, `\`, `\u0041`, ",", ":", "{", "}", "é", "\xff", `,"id":1`)
		text = text[:from] + piece + text[to:]
	}
	return []byte(text)
}

func TestAPlainRequestIsWrittenAsByEncodingJSON(t *testing.T) {
	random, plain := rand.New(rand.NewSource(1)), 0
	for i := 0; i < plainCases; i++ {
		id := pick(random, 2, random.Uint64(), math.MaxUint64)
		request := object{
			"op":      pick[any](random, "acquire", "release", "verify"),
			"lock":    pick[any](random, "a", string(mutated(random, "Job_1.b-c")), []string{"a"}),
			"wait_ms": pick[any](random, nil, int64(0), random.Int63(), 5),
			"fence":   true,
		}
		for deleted := random.Intn(3); deleted > 0; deleted-- {
			delete(request, pick(random, "op", "lock", "wait_ms", "wait_ms", "fence", "fence"))
		}
		if lines := appendPlainRequest([]byte("earlier\n"), id, request); lines != nil {
			request["id"] = id
			equal(t, string(lines), string(appendJSON([]byte("earlier\n"), request)))
			plain++
		}
	}
	equal(t, plain > 100, true)
}

func TestAPlainReplyIsReadAsByEncodingJSON(t *testing.T) {
	random, plain := rand.New(rand.NewSource(1)), 0
	for i := 0; i < plainCases; i++ {
		line := mutated(random, `{"id":10,"ok":true,"lock":"Job_1.b-c"}`)
		if got := (message{plain: parsePlainReply(line)}); got.plain.ok != nil {
			var want message
			check(json.Unmarshal(line, &want.members))
			for i := range line {
				line[i] = 0 // The next line overwrites it.
			}
			equal(t, len(want.members), 3)
			for _, name := range []string{"id", "ok", "lock", "fence"} {
				equal(t, got.has(name), want.has(name))
				readsAlike[bool](t, got, want, name)
				readsAlike[uint64](t, got, want, name)
				readsAlike[int](t, got, want, name)
				readsAlike[string](t, got, want, name)
			}
			plain++
		}
	}
	equal(t, plain > 100, true)
}

// readsAlike takes copies, since a message keeps its error.
func readsAlike[T any](t *testing.T, got, want message, name string) {
	equal(t, member[T](&got, name), member[T](&want, name))
	equal(t, got.err == nil, want.err == nil)
}

func TestAMemberIsDecodedAsByEncodingJSON(t *testing.T) {
	random := rand.New(rand.NewSource(1))
	for i := 0; i < plainCases; i++ {
		raw := mutated(random, pick(random, "true", "false", "0", "10", "18446744073709551615", `""`, `"a"`, `"true"`, `"10"`))
		decodesAlike[bool](t, raw)
		decodesAlike[uint64](t, raw)
		decodesAlike[int](t, raw)
		decodesAlike[string](t, raw)
	}
}

func decodesAlike[T any](t *testing.T, raw []byte) {
	var want T
	isValid := len(raw) == 0 || json.Unmarshal(raw, &want) == nil
	m := &message{members: map[string]json.RawMessage{"x": raw}}
	equal(t, member[T](m, "x"), want)
	equal(t, m.err == nil, isValid)
}
