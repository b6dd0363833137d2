package distrilock

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode"
)

// hostConfig is the host's file. Tests name another place.
var hostConfig = "/etc/distrilock/client.toml"

// configFiles returns the user's file and the host's (docs/reference/client-toml.md, Places).
func configFiles() []string { return configFilesOn(runtime.GOOS) }

func configFilesOn(system string) []string {
	users, hosts := placesOn(system)
	return append(firstThatExists(users), firstThatExists(hosts)...)
}

// placesOn returns where the user's file may be, and where the host's.
func placesOn(system string) (users, hosts []string) {
	under := func(variable string, parts ...string) []string {
		if root := os.Getenv(variable); filepath.IsAbs(root) {
			return []string{filepath.Join(root, filepath.Join(parts...), "distrilock", "client.toml")}
		}
		return nil
	}
	users, hosts = under("HOME", ".config"), []string{hostConfig}
	if system == "windows" {
		users = append(append(under("APPDATA"), users...), under("USERPROFILE", ".config")...)
		hosts = append(under("ProgramData"), hosts...)
	}
	if named := under("XDG_CONFIG_HOME"); named != nil {
		users = named
	}
	return users, hosts
}

// warnIfClosed warns if this user may not look for the host's file. Call it before you fall back to
// this host's daemon: the file may name another, whose holders that one does not exclude.
func warnIfClosed() {
	_, hosts := placesOn(runtime.GOOS)
	for _, path := range hosts {
		_, err := os.Stat(path)
		if err == nil {
			return
		}
		if errors.Is(err, os.ErrPermission) {
			warn(fmt.Sprintf("no permission to look for %s, so this program asks this host's own daemon, "+
				"which may be the wrong one; as root, run: chmod a+x %s", path, filepath.Dir(path)))
		}
	}
}

// warnIfDamaged warns of files that seem to have lost their server. Call it with warnIfClosed.
func warnIfDamaged() {
	for _, damage := range damages() {
		warn(damage + ", so this program asks this host's own daemon, which may be the wrong one; " +
			"restore the file, or write the right server into it")
	}
}

// damages describes the files that probably named a server once, given that nothing names one.
func damages() (found []string) {
	users, hosts := placesOn(runtime.GOOS)
	for _, path := range append(users, hosts...) {
		if sign := signOfDamage(path); sign != "" {
			found = append(found, path+" "+sign)
		}
	}
	return found
}

func signOfDamage(path string) string {
	if _, err := os.Lstat(path); err != nil {
		return ""
	}
	switch found, err := os.Stat(path); {
	case errors.Is(err, os.ErrPermission):
		return ""
	case err != nil:
		return "is a link to nothing"
	case found.Size() == 0:
		return "is empty"
	}
	// This host's daemon is asked without TLS, so certificates are meant for another one. A token may
	// well be meant for this one.
	if config, err := readConfig(path); err == nil && config.Server == "" && (config.CA != "" || config.Cert != "") {
		return "names a certificate but no server"
	}
	return ""
}

func firstThatExists(paths []string) []string {
	for _, path := range paths {
		if _, err := os.Stat(path); !isAbsent(err) {
			return []string{path}
		}
	}
	return nil
}

// isAbsent includes a directory that this user may not search: sudo and cron may keep another
// user's HOME.
func isAbsent(err error) bool {
	return errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, os.ErrPermission)
}

// readConfig returns what one client.toml says. Its SilenceMax is a silence of the network to
// outlast, from which the deadline is yet to be derived.
func readConfig(path string) (config Config, err error) {
	switch found, err := os.Stat(path); {
	case isAbsent(err):
		return config, nil
	case err == nil && !found.Mode().IsRegular(): // Opening a FIFO would wait for a writer.
		return config, fmt.Errorf("%s is not a file; replace it with one", path)
	}
	text, err := readText(path)
	if err != nil {
		return config, err
	}
	if err := parseTOML(text, func(s setting) error { return config.set(s, filepath.Dir(path)) }); err != nil {
		return config, fmt.Errorf("%s, %w", path, err)
	}
	return config, nil
}

// set takes a setting. Paths are relative to the file's directory, wherever the program is started.
func (config *Config) set(s setting, directory string) (err error) {
	if s.name == "silence_max" {
		config.SilenceMax, err = silenceOf(s)
		return err
	}
	text := strings.Join(s.texts, ",")
	field := map[string]*string{
		"server": &config.Server, "ca": &config.CA, "cert": &config.Cert, "key": &config.Key, "token_file": &config.TokenFile,
	}[s.name]
	switch {
	case field == nil:
		return fmt.Errorf("%.40s is not known; the file may have server, ca, cert, key, token_file and silence_max", printable(s.name))
	case s.name == "server":
		_, err = parseServers(text)
	case s.isList:
		return fmt.Errorf("%s needs the path of one file", s.name)
	case strings.IndexFunc(text, unicode.IsControl) >= 0:
		return fmt.Errorf("%s contains a control character; write a path with backslashes in single quotes", s.name)
	case text == "":
	case len(text) > 1 && text[0] == '~' && os.IsPathSeparator(text[1]):
		directory, err = homeDirectory()
		text = directory + text[1:]
	case !filepath.IsAbs(text) && !os.IsPathSeparator(text[0]): // On Windows, \pki is neither.
		text = directory + string(filepath.Separator) + text // Join would resolve ".." across links.
	}
	*field = text
	return err
}

var silenceForm = regexp.MustCompile(`^ *0*([0-9]{1,3}) *(|s|sec|m|min) *$`)

// silenceOf returns the time that silence_max names, or 0 if it is empty.
func silenceOf(s setting) (time.Duration, error) {
	text := strings.Join(s.texts, ",")
	if text == "" && !s.isList {
		return 0, nil
	}
	if found := silenceForm.FindStringSubmatch(text); found != nil && !s.isList {
		number, _ := strconv.Atoi(found[1]) // Three digits always fit.
		silence := time.Duration(number) * time.Second
		if strings.HasPrefix(found[2], "m") {
			silence *= 60
		}
		if silence > 0 && silence <= outlastsMax {
			return silence, nil
		}
	}
	return 0, errors.New(`silence_max needs whole seconds or minutes from 1s to 10m, in quotes, such as "90s" or "2m"`)
}

func homeDirectory() (string, error) {
	home, err := os.UserHomeDir()
	if err == nil {
		return home, nil
	}
	if account, unknown := user.Current(); unknown == nil && account.HomeDir != "" {
		return account.HomeDir, nil
	}
	return "", err
}
