package distrilock

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
)

// hostConfig is the host's file. Tests name another place.
var hostConfig = "/etc/distrilock/client.toml"

// The part of TOML that the command reads: names with a text, or with a list of texts.
const (
	tomlText  = `(?:"[^"\\\n]*"|'[^'\n]*')`
	tomlSpace = `(?:[\s\pZ]|#.*\n)*`
	tomlItem  = tomlText + tomlSpace
	tomlList  = `\[` + tomlSpace + `(?:` + tomlItem + `,` + tomlSpace + `)*(?:` + tomlItem + `)?\]`
)

var (
	leadingSpace  = regexp.MustCompile(`^` + tomlSpace)
	statement     = regexp.MustCompile(`^([\w-]+)[ \t]*=[ \t]*(` + tomlText + `|` + tomlList + `)[ \t]*(?:#.*)?\n`)
	textOrComment = regexp.MustCompile(tomlText + `|#.*`)
)

// configFiles returns the user's file and the host's.
func configFiles() []string {
	home, _ := os.UserHomeDir() // Without a home, the folder is not absolute.
	for _, folder := range []string{os.Getenv("XDG_CONFIG_HOME"), filepath.Join(home, ".config")} {
		if filepath.IsAbs(folder) {
			return []string{filepath.Join(folder, "distrilock", "client.toml"), hostConfig}
		}
	}
	return []string{hostConfig}
}

func readConfig(path string) (config Config, err error) {
	switch found, err := os.Stat(path); {
	case errors.Is(err, os.ErrNotExist), errors.Is(err, syscall.ENOTDIR), errors.Is(err, os.ErrPermission):
		// The folder may be closed to this user: sudo and cron may keep the HOME of another one.
		return config, nil
	case err == nil && !found.Mode().IsRegular(): // Opening a FIFO would wait for a writer.
		return config, fmt.Errorf("%s is not a file; replace it with one", path)
	}
	text, err := readText(path)
	if err != nil {
		return config, err
	}
	text += "\n"
	for at := 0; ; {
		if at += len(leadingSpace.FindString(text[at:])); at == len(text) {
			return config, nil
		}
		found := statement.FindStringSubmatch(text[at:])
		if found == nil {
			err = errors.New(`this is not NAME = "TEXT" or NAME = ["TEXT", "TEXT"], with straight quotes and no escapes`)
		} else {
			err = config.set(found[1], found[2], filepath.Dir(path))
		}
		if err != nil {
			return config, fmt.Errorf("%s, line %d: %w", path, lineAt(text, at), err)
		}
		at += len(found[0])
	}
}

// set takes a statement. Paths are relative to the file's folder, wherever the program is started.
func (config *Config) set(name, value, folder string) (err error) {
	var texts []string
	for _, found := range textOrComment.FindAllString(value, -1) {
		if found[0] != '#' {
			texts = append(texts, found[1:len(found)-1])
		}
	}
	text := strings.Join(texts, ",")
	field := map[string]*string{
		"server": &config.Server, "ca": &config.CA, "cert": &config.Cert, "key": &config.Key, "token_file": &config.TokenFile,
	}[name]
	switch {
	case field == nil:
		return fmt.Errorf("%.40s is not known; the file may have server, ca, cert, key and token_file", name)
	case *field != "":
		return fmt.Errorf("%s is there twice; keep one", name)
	case name == "server":
		_, err = parseServers(text)
	case value[0] == '[' || text == "":
		return fmt.Errorf("%s needs the path of one file", name)
	case strings.HasPrefix(text, "~/"):
		folder, err = os.UserHomeDir()
		text = folder + text[1:]
	case !filepath.IsAbs(text):
		text = folder + string(filepath.Separator) + text // Join would resolve ".." across links.
	}
	*field = text
	return err
}
