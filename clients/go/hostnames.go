package distrilock

import (
	"os"
	"strings"
)

const (
	hostNamesMax     = 16
	hostNameBytesMax = 255
)

// hostsFile is a variable for the tests.
var hostsFile = "/etc/hosts"

// hostNames returns the names by which a list of hosts knows this host (docs/reference/protocol.md,
// the request host_names). It asks no name server, so they are the same while the network fails.
func hostNames() []string {
	host, _ := os.Hostname()
	hosts, _ := os.ReadFile(hostsFile) // Without it, the host has one name.
	return hostNamesIn(host, string(hosts))
}

// hostNamesIn returns a host's name, followed by its names with other domains in the text of a
// hosts file (hosts(5)), all in lower case.
func hostNamesIn(host, hosts string) []string {
	host = strings.TrimRight(strings.ToLower(host), ".")
	short, _, _ := strings.Cut(host, ".")
	names, prefix := []string{host}, short+"."
	for _, line := range strings.Split(strings.ToLower(hosts), "\n") {
		entry, _, _ := strings.Cut(line, "#")
		if !strings.Contains(entry, prefix) {
			continue
		}
		listed := strings.Fields(entry)[1:]
		for i, name := range listed {
			listed[i] = strings.TrimRight(name, ".")
		}
		for _, name := range listed {
			fits := len(name) <= hostNameBytesMax && len(names) < hostNamesMax
			if fits && strings.HasPrefix(name, prefix) && contains(listed, host) && !contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}
