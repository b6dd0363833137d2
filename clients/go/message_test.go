package distrilock

import (
	"strings"
	"testing"
	"testing/iotest"
)

func TestAnyTextSurvivesInARequest(t *testing.T) {
	for _, text := range []string{"", "plain", `"`, `\`, "\n", "€", "<&>"} {
		equal(t, member[string](parsed(string(appendRequest(nil, object{"op": "x", "text": text}))), "text"), text)
	}
}

func TestTheCharactersOfHTMLDoNotLengthenARequest(t *testing.T) {
	equal(t, string(appendRequest(nil, object{"lock": "<&>"})), `{"lock":"<&>"}`+"\n")
}

func TestALineSurvivesATimeoutInItsMiddle(t *testing.T) {
	lines := newLines(iotest.TimeoutReader(iotest.OneByteReader(strings.NewReader(`{"ok":true}` + "\n"))))
	is(t, errorOf(readMessage(lines)), iotest.ErrTimeout)
	equal(t, must(readMessage(lines)).ok(), true)
}
