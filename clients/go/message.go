package distrilock

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"
)

const lineBytesMax = 65536

// object is a request, or a part of one.
type object = map[string]any

func encode(request object) []byte { return appendJSON(nil, request) }

// appendRequest appends the line of a request with this id.
func appendRequest(lines []byte, id uint64, request object) []byte {
	if longer := appendPlainRequest(lines, id, request); longer != nil {
		return longer
	}
	// The encoder gets a copy, so that the callers' maps need not be on the heap.
	numbered := object{"id": id}
	for name, value := range request {
		numbered[name] = value
	}
	return appendJSON(lines, numbered)
}

// appendJSON leaves <, > and & as they are: their escapes are six times as long, and a line that is
// too long would end the connection.
func appendJSON(lines []byte, request object) []byte {
	buffer := bytes.NewBuffer(lines)
	encoder := json.NewEncoder(buffer)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(request) // Texts, whole numbers and lists of them cannot fail.
	return buffer.Bytes()
}

// message is a reply or an event. Members are decoded on demand, since those of an unknown event
// may have any type.
type message struct {
	members map[string]json.RawMessage
	plain   plainReply // takes the place of members
	err     error      // set once a field has failed to decode
}

var errProtocol = errors.New("what the server sent is not the protocol of distrilock")

func protocolError(what string) error { return fmt.Errorf("%w: %s", errProtocol, what) }

// newLines splits a stream into lines. What is cut off by the end of the connection is not a line.
func newLines(stream io.Reader) *bufio.Scanner {
	lines := bufio.NewScanner(stream)
	lines.Buffer(nil, lineBytesMax+len("\r\n"))
	lines.Split(func(data []byte, _ bool) (advance int, line []byte, err error) {
		if end := bytes.IndexByte(data, '\n'); end >= 0 {
			return end + 1, data[:end], nil
		}
		return 0, nil, nil
	})
	return lines
}

// readMessage skips blank lines. It quotes nothing in its error: a server may echo the token.
func readMessage(lines *bufio.Scanner) (*message, error) {
	for lines.Scan() {
		if len(bytes.TrimSpace(lines.Bytes())) == 0 {
			continue
		}
		m := &message{plain: parsePlainReply(lines.Bytes())}
		if m.plain.ok == nil && json.Unmarshal(lines.Bytes(), &m.members) != nil {
			return nil, protocolError("a line is not a JSON object")
		}
		return m, nil
	}
	switch err := lines.Err(); err {
	case nil:
		return nil, failf(io.EOF, "the daemon closed the connection")
	case bufio.ErrTooLong:
		return nil, protocolError("a line has no end")
	default:
		return nil, err
	}
}

// A shorter token occurs in ordinary sentences by chance. Masking it there would give it away, and
// garble the words by which a refusal is recognized.
const maskedBytesMin = 8

// mask hides the token in the sentences of a message: a server may quote it, and programs log their
// errors. Other members, such as a lock's name, have to stay as they are.
func (m *message) mask(token string) {
	if len(token) < maskedBytesMin {
		return
	}
	for _, name := range []string{"message", "reason"} {
		var text string
		if m.has(name) && json.Unmarshal(m.members[name], &text) == nil && strings.Contains(text, token) {
			m.members[name], _ = json.Marshal(strings.ReplaceAll(text, token, "[token]")) // A text cannot fail.
		}
	}
}

func (m *message) has(name string) bool {
	raw := m.members[name]
	return len(raw) > 0 && string(raw) != "null" || m.plain.member(name) != nil
}

// member returns a member, or the zero value if it is absent.
func member[T any](m *message, name string) (absent T) {
	if !m.has(name) {
		return absent
	}
	raw, plain := m.members[name], m.plain.member(name)
	if plain == nil {
		plain = plainValue(raw)
	}
	if value, fits := plain.(T); fits {
		return value
	}
	if raw == nil {
		raw, _ = json.Marshal(plain) // A plain value cannot fail.
	}
	var value T
	if json.Unmarshal(raw, &value) != nil {
		m.err = protocolError(name + " has the wrong type")
	}
	return value
}

// each decodes a member that is a list of objects.
func each[T any](m *message, name string, decode func(*message) T) (values []T) {
	for _, members := range member[[]map[string]json.RawMessage](m, name) {
		values = append(values, within(m, members, decode))
	}
	return values
}

// optional decodes a member that is an object, if it is there.
func optional[T any](m *message, name string, decode func(*message) T) *T {
	if !m.has(name) {
		return nil
	}
	value := within(m, member[map[string]json.RawMessage](m, name), decode)
	return &value
}

func within[T any](m *message, members map[string]json.RawMessage, decode func(*message) T) T {
	inner := &message{members: members, err: m.err}
	value := decode(inner)
	m.err = inner.err
	return value
}

func (m *message) ok() bool                { return member[bool](m, "ok") }
func (m *message) text(name string) string { return printable(member[string](m, name)) }

// exactText keeps invisible characters other than controls: a member's name may have them.
func (m *message) exactText(name string) string {
	if text := member[string](m, name); strings.IndexFunc(text, unicode.IsControl) < 0 {
		return text
	}
	return m.text(name)
}

func (m *message) texts(name string) []string {
	texts := member[[]string](m, name)
	for i, text := range texts {
		texts[i] = printable(text)
	}
	return texts
}

// time returns a point in time, or the zero time if it is absent.
func (m *message) time(name string) time.Time {
	if !m.has(name) {
		return time.Time{}
	}
	return time.UnixMilli(member[int64](m, name))
}

// setTime leaves the zero time out.
func setTime(request object, name string, moment time.Time) {
	switch {
	case moment.IsZero():
	case moment.UnixMilli() < 0:
		request[name] = 0
	default:
		request[name] = moment.UnixMilli()
	}
}

func (m *message) duration(name string) time.Duration { return fromMS(member[uint64](m, name)) }

func (m *message) span(name string) (time.Duration, bool) { return m.duration(name), m.has(name) }

// flag returns a flag of a refusal or an event. Daemons up to 0.7 send none, and then the text
// decides.
func (m *message) flag(name string, byText bool) bool {
	if m.has(name) {
		return member[bool](m, name)
	}
	return byText
}

func (m *message) refusal(server string) *RefusedError {
	text := m.text("message")
	// A new field of RefusedError would break literals without keys, so its message has to agree
	// with the flag.
	byText := strings.HasPrefix(text, pausedPrefix)
	if isPaused := m.flag("paused", byText); isPaused && !byText {
		text = pausedPrefix + "somebody: " + text
	} else if !isPaused && byText {
		text = "busy: " + text
	}
	return &RefusedError{Server: server, Word: m.text("error"), Message: text, Lock: m.text("lock")}
}
