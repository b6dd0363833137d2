package distrilock

import (
	"encoding/hex"
	"encoding/json"
	"log"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// vector is a case of clients/conformance/README.md, "Vectors for client.toml".
type vector struct {
	Name     string
	Files    map[string]json.RawMessage
	Env      map[string]string
	Settings *vectorSettings
	Warnings []string
	Error    []string
	OrError  bool `json:"or_error"`
}

type vectorSettings struct {
	Servers              []string
	CA, Cert, Key, Token string
	SilenceMax           float64 `json:"silence_max"`
}

func create(path string, description json.RawMessage) {
	var file struct {
		Hex, Text, Link string
		PadTo           int `json:"pad_to"`
		Directory       bool
	}
	if json.Unmarshal(description, &file.Text) != nil {
		check(json.Unmarshal(description, &file))
	}
	switch {
	case file.Directory:
		check(os.MkdirAll(path, 0o700))
	case file.Link != "":
		check(os.MkdirAll(filepath.Dir(path), 0o700))
		check(os.Symlink(file.Link, path))
	case file.PadTo > 0:
		written(path, file.Text+strings.Repeat("\n", file.PadTo-len(file.Text)))
	default:
		written(path, file.Text+string(must(hex.DecodeString(file.Hex))))
	}
}

func settingsOf(d *dialer) (s vectorSettings) {
	s.CA, s.Cert, s.Token = d.config.CA, d.config.Cert, d.config.Token
	s.SilenceMax = d.outlasts.Seconds()
	if s.Key = d.config.Key; s.Key == "" || s.Cert == "" {
		s.Key = s.Cert
	}
	for _, to := range d.servers {
		s.Servers = append(s.Servers, to.String())
	}
	return s
}

func TestTheVectorsOfClientToml(t *testing.T) {
	var vectors []json.RawMessage
	check(json.Unmarshal(must(os.ReadFile("../conformance/client-toml.json")), &vectors))
	equal(t, len(vectors) > 0, true)
	defer func(before string) { hostConfig = before }(hostConfig)
	for _, text := range vectors {
		var v vector
		root := t.TempDir()
		check(json.Unmarshal([]byte(strings.ReplaceAll(string(text), "{root}", root)), &v))
		t.Run(v.Name, func(t *testing.T) {
			hostConfig = root + "/etc/client.toml"
			t.Setenv("HOME", root+"/home")
			t.Setenv("XDG_CONFIG_HOME", "")
			t.Setenv("DISTRILOCK_SERVER", "")
			for name, value := range v.Env {
				t.Setenv(name, value)
			}
			for path, description := range v.Files {
				create(root+"/"+path, description)
			}
			var logged strings.Builder
			defer log.SetOutput(log.Writer())
			log.SetOutput(&logged)
			d, err := newDialer(Config{})
			if err == nil {
				equal(t, strings.Count(logged.String(), "own daemon"), len(v.Warnings))
			}
			for _, warning := range v.Warnings {
				equal(t, strings.Contains(logged.String(), warning+", so "), true)
			}
			switch {
			case err == nil && v.Settings != nil:
				if v.Settings.Servers == nil {
					v.Settings.Servers = []string{"tcp://127.0.0.1:40800"}
				}
				equal(t, settingsOf(d), *v.Settings)
			case err == nil, v.Settings != nil && !v.OrError:
				t.Errorf("got the error %v", err)
			}
			for _, part := range v.Error {
				says(t, err, part)
			}
		})
	}
}

func TestTheFirstFileThatExistsCountsOnWindows(t *testing.T) {
	root := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", "")
	file := func(variable, folder string) string {
		t.Setenv(variable, root+"/"+variable)
		return written(root+"/"+variable+folder+"/distrilock/client.toml", "")
	}
	users := []string{file("APPDATA", ""), file("HOME", "/.config"), file("USERPROFILE", "/.config")}
	host := file("ProgramData", "")
	equal(t, configFilesOn("darwin"), users[1:2])
	for _, user := range users {
		equal(t, configFilesOn("windows"), []string{user, host})
		check(os.Remove(user))
	}
	file("APPDATA", "")
	named := file("XDG_CONFIG_HOME", "")
	equal(t, configFilesOn("windows"), []string{named, host})
}
