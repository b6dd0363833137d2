package distrilock

// This file has the encoding of docs/internals/client-formats.md.

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

const (
	nameBytesMax = 251
	// A name that ends in a digest has at most this many bytes before it, and at least this many in
	// all.
	headBytesMax, digestedBytesMin = 217, 240
	textPrefix                     = "_t-"
	pathPattern                    = `__|(__([A-Za-z0-9.-]|_[0-9a-f]{2})+)+`
)

var (
	pathName       = regexp.MustCompile(`^(` + pathPattern + `)$`)
	encodedName    = regexp.MustCompile(`^(_t-.*|` + pathPattern + `|_sha256-[0-9a-f]{64})$`)
	digestedName   = regexp.MustCompile(`^_t-(.+)_-([0-9a-f]{8})[0-9a-f]{24}$`)
	escapeSequence = regexp.MustCompile(`__|_[0-9a-f]{2}`)
)

func isNameByte(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9' || b == '.' || b == '_' || b == '-'
}

func isLockName(name string) bool {
	for i := 0; i < len(name); i++ {
		if !isNameByte(name[i]) {
			return false
		}
	}
	return name != "" && len(name) <= nameBytesMax
}

func checkName(name string) error {
	if !isLockName(name) {
		return failf(ErrBadName, "%.80q is not a lock name; use 1 to 251 of the characters A-Z a-z 0-9 . _ -", name)
	}
	return nil
}

// NameOfText returns the lock name for any text, such as a branch. It is the lock that the command
// calls name:TEXT. Empty text and invalid UTF-8 are an [ErrBadName].
func NameOfText(text string) (string, error) {
	if text == "" || !utf8.ValidString(text) {
		return "", failf(ErrBadName, "%.80q cannot name a lock; use text in UTF-8 that is not empty", text)
	}
	if isLockName(text) && !encodedName.MatchString(text) {
		return text, nil
	}
	name, head := textPrefix, ""
	for _, char := range text {
		if name += escapeName(string(char)); len(name) > nameBytesMax {
			digest := sha256.Sum256([]byte(text))
			return fmt.Sprintf("%s_-%x", head, digest[:16]), nil
		}
		if len(name) <= headBytesMax {
			head = name
		}
	}
	return name, nil
}

// ShownName returns the text or the path that a lock name stands for, and otherwise the name. The
// result may contain control characters, so quote it for a terminal or a log.
func ShownName(name string) string {
	if path, ok := unescapeName(name); ok && pathName.MatchString(name) {
		return path
	}
	if text, ok := unescapeName(strings.TrimPrefix(name, textPrefix)); ok {
		if again, err := NameOfText(text); err == nil && again == name && text != name {
			return markText(text)
		}
	}
	if found := digestedName.FindStringSubmatch(name); found != nil && len(name) >= digestedBytesMin {
		if head, ok := unescapeName(found[1]); ok {
			return markText(head + "\u2026" + found[2])
		}
	}
	return name
}

// markText marks a text that could be mistaken for another lock.
func markText(text string) string {
	if isLockName(text) || strings.HasPrefix(text, "/") || strings.HasPrefix(text, "name:") {
		return "name:" + text
	}
	return text
}

func escapeName(text string) string {
	var escaped strings.Builder
	for _, b := range []byte(text) {
		switch {
		case b == '/':
			escaped.WriteString("__")
		case b != '_' && isNameByte(b):
			escaped.WriteByte(b)
		default:
			fmt.Fprintf(&escaped, "_%02x", b)
		}
	}
	return escaped.String()
}

// unescapeName reports false unless escapeName would produce exactly this from valid UTF-8.
func unescapeName(escaped string) (string, bool) {
	text := escapeSequence.ReplaceAllStringFunc(escaped, func(sequence string) string {
		if b, err := strconv.ParseUint(sequence[1:], 16, 8); err == nil {
			return string([]byte{byte(b)})
		}
		return "/"
	})
	return text, utf8.ValidString(text) && escapeName(text) == escaped
}
