package distrilock

import (
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
)

const addressForms = "write tcp://HOST:PORT, tls://HOST:PORT or unix:PATH"

var (
	// A list that is shared with the command may name WebSocket servers.
	defaultPorts = map[string]string{"tcp": "40800", "ws": "40801", "tls": "40802", "wss": "40803"}
	hostAndPort  = regexp.MustCompile(`^(?:\[([0-9A-Fa-f:.]+(?:%[\w.-]+)?)\]|([\pL\pN_.-]+))(?::(\d{1,5}))?$`)
	userInfo     = regexp.MustCompile(`^(\w+://)?.*@`)
)

// server is the address of a daemon.
type server struct{ transport, address string }

func (s server) String() string {
	if s.transport == "unix" {
		return "unix:" + printable(s.address)
	}
	return s.transport + "://" + s.address
}

func isUnix(text string) bool { return len(text) >= 5 && strings.EqualFold(text[:5], "unix:") }

// parseServers reads a list. The path of a socket may contain spaces, so it reaches to the next
// comma or semicolon.
func parseServers(list string) ([]server, error) {
	var servers []server
	for _, part := range strings.FieldsFunc(unquoted(list), func(r rune) bool { return r == ',' || r == ';' }) {
		texts := strings.Fields(part)
		if part = strings.TrimSpace(part); isUnix(part) {
			texts = []string{part}
		}
		for _, text := range texts {
			parsed, ok := parseServer(text)
			if !ok {
				return nil, fmt.Errorf("%.200q is not a server address; %s", userInfo.ReplaceAllString(text, "$1...@"), addressForms)
			}
			servers = append(servers, parsed)
		}
	}
	if servers == nil {
		return nil, fmt.Errorf("no server is named; %s", addressForms)
	}
	return servers, nil
}

func parseServer(text string) (server, bool) {
	if isUnix(text) {
		path := strings.TrimPrefix(text[len("unix:"):], "//")
		return server{"unix", path}, path != ""
	}
	transport, rest, hasScheme := strings.Cut(text, "://")
	if transport = strings.ToLower(transport); !hasScheme {
		transport, rest = "tcp", text
	}
	rest, path, _ := strings.Cut(rest, "/")
	found, port := hostAndPort.FindStringSubmatch(rest), defaultPorts[transport]
	if found == nil || port == "" || path != "" && !strings.HasPrefix(transport, "ws") {
		return server{}, false
	}
	if found[3] != "" {
		port = found[3]
	}
	number, err := strconv.ParseUint(port, 10, 16)
	return server{transport, net.JoinHostPort(found[1]+strings.ToLower(found[2]), port)}, err == nil && number > 0
}
