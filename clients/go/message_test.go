package distrilock

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

func TestAnyTextSurvivesInARequest(t *testing.T) {
	for _, text := range []string{"", "plain", `"`, `\`, "\n", "€", "<&>"} {
		equal(t, member[string](parsed(string(appendRequest(nil, 2, object{"op": "x", "text": text}))), "text"), text)
	}
}

func TestTheCharactersOfHTMLDoNotLengthenARequest(t *testing.T) {
	equal(t, string(appendRequest(nil, 2, object{"lock": "<&>"})), `{"id":2,"lock":"<&>"}`+"\n")
}

func TestOnlyWholeLinesWithinTheLimitAreMessages(t *testing.T) {
	read := func(text string) (*message, error) { return readMessage(newLines(strings.NewReader(text))) }
	const reply = `{"ok":true}`
	longest := reply + strings.Repeat(" ", lineBytesMax-len(reply))
	equal(t, must(read("\n \r\n"+longest+"\r\n")).ok(), true)
	is(t, errorOf(read(longest+" \r\n")), errProtocol)
	is(t, errorOf(read(reply)), io.EOF)
	broken := io.MultiReader(strings.NewReader(reply), iotest.ErrReader(io.ErrClosedPipe))
	is(t, errorOf(readMessage(newLines(broken))), io.ErrClosedPipe)
}
