package distrilock

import (
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"
)

// A longer file is neither a client.toml nor a token.
const textBytesMax = 64 << 10

var lineEnds = strings.NewReplacer("\r\n", "\n", "\r", "\n")

func readFile(path string, bytesMax int) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, int64(bytesMax)+1))
	if len(data) > bytesMax {
		return "", fmt.Errorf("%s has more than %d bytes; check that it is the right file", path, bytesMax)
	}
	return string(data), err
}

// readText reads a file as any editor saves it. It guesses no encoding: that might change a name.
func readText(path string) (string, error) {
	text, err := readFile(path, textBytesMax)
	if err != nil {
		return "", err
	}
	if strings.Contains(text, "\x00") {
		return "", fmt.Errorf("%s is saved as UTF-16; save it as UTF-8", path)
	}
	text = lineEnds.Replace(strings.TrimPrefix(text, "\ufeff"))
	for i, line := range strings.Split(text, "\n") {
		if !utf8.ValidString(line) {
			return "", fmt.Errorf("%s: line %d is not UTF-8, but perhaps Latin-1; save the file as UTF-8", path, i+1)
		}
	}
	return text, nil
}

// unquoted removes white space and a pair of quotes, which files of variables may leave.
func unquoted(text string) string {
	text = strings.TrimSpace(text)
	if last := len(text) - 1; last > 0 && text[0] == text[last] && (text[0] == '"' || text[0] == '\'') {
		return strings.TrimSpace(text[1:last])
	}
	return text
}

func lineAt(text string, offset int) int { return strings.Count(text[:offset], "\n") + 1 }
