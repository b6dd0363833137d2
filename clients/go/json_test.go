package distrilock

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/iotest"
)

func decodesAlike[T any](t *testing.T, raw []byte) {
	var fast, slow T
	if decodePlain(raw, &fast) {
		is(t, json.Unmarshal(raw, &slow), nil)
		equal(t, fast, slow)
	}
}

// Every line that differs from a reply in one byte, or is cut short.
func TestFlatObjectsAreReadAsEncodingJSONReadsThem(t *testing.T) {
	const reply = `{"id":10,"ok":true,"lock":"a,b","":"","slot":0,"ok":false,"fence":18446744073709551615}`
	equal(t, len(flatMembers(nil, []byte(reply))), 7)
	for at := range reply {
		lines := []string{reply[:at], reply[:at] + reply[at+1:]}
		for b := 0; b < 256; b++ {
			head := reply[:at] + string([]byte{byte(b)})
			lines = append(lines, head+reply[at:], head+reply[at+1:])
		}
		for _, line := range lines {
			var slow map[string]json.RawMessage
			_ = json.Unmarshal([]byte(line), &slow) // It stays nil.
			if flat := flatMembers(nil, []byte(line)); flat != nil {
				fast := map[string]json.RawMessage{}
				for _, each := range flat {
					fast[string(each.name)] = (&message{flat: flat}).raw(string(each.name))
				}
				equal(t, fast, slow)
			}
			for _, raw := range slow {
				decodesAlike[bool](t, raw)
				decodesAlike[uint64](t, raw)
				decodesAlike[string](t, raw)
			}
		}
	}
}

func TestAnyTextSurvivesInARequest(t *testing.T) {
	for _, text := range []string{"", "plain", `"`, `\`, "\n", "€"} {
		equal(t, member[string](parsed(string(appendRequest(nil, 7, object{"op": "x", "text": text}))), "text"), text)
	}
}

func TestALineSurvivesATimeoutInItsMiddle(t *testing.T) {
	lines := newLines(iotest.TimeoutReader(iotest.OneByteReader(strings.NewReader(`{"ok":true}` + "\n"))))
	is(t, errorOf(readMessage(lines)), iotest.ErrTimeout)
	equal(t, must(readMessage(lines)).ok(), true)
}

func TestThePlainAcquireIsWhatItsObjectSays(t *testing.T) {
	var fast, slow object
	request := object{}
	must(newAcquireParams([]Wanted{{Name: "a"}}, nil)).describe(request, 0)
	check(json.Unmarshal(appendRequest(nil, 7, request), &slow))
	check(json.Unmarshal(plainAcquire.appendRequest(nil, 7, "a"), &fast))
	equal(t, fast, slow)
}
