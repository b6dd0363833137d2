package distrilock

// Most requests and replies are flat objects of plain texts, whole numbers and flags. This file
// handles those without reflection, and leaves everything else to encoding/json.

import (
	"bytes"
	"encoding/json"
	"strconv"
)

// isPlain reports whether a text is the same between the quotes of JSON.
func isPlain[T string | []byte](text T) bool {
	for i := 0; i < len(text); i++ {
		if c := text[i]; c < ' ' || c > '~' || c == '"' || c == '\\' {
			return false
		}
	}
	return true
}

// appendRequest appends a line. The request has an op, and no id.
func appendRequest(line []byte, id uint64, request object) []byte {
	line = strconv.AppendUint(append(line, `{"id":`...), id, 10)
	line = appendValue(append(line, `,"op":`...), request["op"])
	for name, value := range request {
		if name != "op" {
			line = appendValue(append(append(append(line, `,"`...), name...), `":`...), value)
		}
	}
	return append(line, "}\n"...)
}

// fixedMembers is a request in JSON, apart from its id and its lock.
type fixedMembers string

const (
	plainAcquire fixedMembers = `"op":"acquire","wait_ms":null`
	plainRelease fixedMembers = `"op":"release"`
)

// appendRequest appends a line. A valid name needs no escapes.
func (members fixedMembers) appendRequest(line []byte, id uint64, name string) []byte {
	line = strconv.AppendUint(append(line, `{"id":`...), id, 10)
	line = append(append(append(line, ','), members...), `,"lock":"`...)
	return append(append(line, name...), "\"}\n"...)
}

func appendValue(line []byte, value any) []byte {
	switch value := value.(type) {
	case nil:
		return append(line, "null"...)
	case int64:
		return strconv.AppendInt(line, value, 10)
	case string:
		if isPlain(value) {
			return append(append(append(line, '"'), value...), '"')
		}
	}
	encoded, _ := json.Marshal(value) // Texts, whole numbers and lists of them cannot fail.
	return append(line, encoded...)
}

// flatMember is a name and its plain value, as they stand in a line.
type flatMember struct{ name, value []byte }

// flatMembers appends the members of a flat object without white space. It returns nil for anything
// else.
func flatMembers(members []flatMember, line []byte) []flatMember {
	for at, lead := 0, byte('{'); at+1 < len(line) && line[at] == lead && line[at+1] == '"'; lead = ',' {
		colon := at + 1 + plainLength(line[at+1:])
		if colon >= len(line) || line[colon] != ':' {
			break
		}
		end := colon + 1 + plainLength(line[colon+1:])
		if end == colon+1 {
			break
		}
		members = append(members, flatMember{line[at+2 : colon-1], line[colon+1 : end]})
		if at = end; string(line[at:]) == "}" {
			return members
		}
	}
	return nil
}

// plainLength returns the length of the plain value with which the data begins, or 0.
func plainLength(data []byte) (length int) {
	switch {
	case len(data) == 0:
	case data[0] == '"':
		if end := bytes.IndexByte(data[1:], '"'); end >= 0 && isPlain(data[1:1+end]) {
			return end + 2
		}
	case data[0] == '0':
		return 1
	case bytes.HasPrefix(data, []byte("true")):
		return len("true")
	case bytes.HasPrefix(data, []byte("false")):
		return len("false")
	}
	for length < len(data) && '0' <= data[length] && data[length] <= '9' {
		length++
	}
	return length
}

// decodePlain decodes a valid value of JSON if it is plain and of the right type.
func decodePlain(raw []byte, into any) (done bool) {
	switch into := into.(type) {
	case *bool:
		*into = string(raw) == "true"
		return *into || string(raw) == "false"
	case *uint64:
		const digitsMax = 19 // More could overflow. strconv would allocate a string.
		*into = 0
		for _, digit := range raw {
			if digit < '0' || digit > '9' {
				return false
			}
			*into = *into*10 + uint64(digit-'0')
		}
		return len(raw) <= digitsMax
	case *string:
		if done = raw[0] == '"' && plainLength(raw) == len(raw); done {
			*into = string(raw[1 : len(raw)-1])
		}
	}
	return done
}
