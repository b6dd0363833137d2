package distrilock

// This file writes and reads the messages of a plain lock without encoding/json, which saves a
// fifth of its CPU time. It declines everything else. plain_test.go checks that both ways agree.

import (
	"bytes"
	"strconv"
)

// appendPlainRequest returns nil unless the request is the release of one name, or its acquire with
// no other option than a wait.
func appendPlainRequest(lines []byte, id uint64, request object) []byte {
	lock, _ := request["lock"].(string)
	wait, hasWait := request["wait_ms"]
	waitMS, hasLimit := wait.(int64)
	isAcquire := len(request) == 3 && hasWait && request["op"] == "acquire"
	var rest string
	switch {
	case !isLockName(lock):
		return nil
	case len(request) == 2 && request["op"] == "release":
		rest = `"op":"release"`
	case isAcquire && wait == nil:
		rest = `"op":"acquire","wait_ms":null`
	case isAcquire && hasLimit:
		rest = `"op":"acquire","wait_ms":` + strconv.FormatInt(waitMS, 10)
	default:
		return nil
	}
	lines = strconv.AppendUint(append(lines, `{"id":`...), id, 10)
	for _, part := range [...]string{`,"lock":"`, lock, `",`, rest, "}\n"} {
		lines = append(lines, part...)
	}
	return lines
}

// plainReply has the decoded members of {"id":A,"ok":true,"lock":B}, or none.
type plainReply struct{ id, ok, lock any }

// parsePlainReply returns no members unless the line has that form, with two plain values.
func parsePlainReply(line []byte) plainReply {
	head, tail, _ := bytes.Cut(line, []byte(`,"ok":true,"lock":`))
	if !bytes.HasPrefix(head, []byte(`{"id":`)) || !bytes.HasSuffix(tail, []byte(`}`)) {
		return plainReply{}
	}
	id, lock := plainValue(head[len(`{"id":`):]), plainValue(tail[:len(tail)-1])
	if id == nil || lock == nil {
		return plainReply{}
	}
	return plainReply{id, true, lock}
}

func (r *plainReply) member(name string) any {
	switch name {
	case "id":
		return r.id
	case "ok":
		return r.ok
	case "lock":
		return r.lock
	}
	return nil
}

// plainValue decodes true, a positive uint64, or a lock name in quotes, and otherwise returns nil.
func plainValue(raw []byte) any {
	text := string(raw)
	if text == "true" {
		return true
	}
	if last := len(text) - 1; last > 0 && text[0] == '"' && text[last] == '"' && isLockName(text[1:last]) {
		return text[1:last]
	}
	if number, err := strconv.ParseUint(text, 10, 64); err == nil && text[0] != '0' {
		return number
	}
	return nil
}
