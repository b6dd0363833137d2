package distrilock

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAddressesAreNormalizedOrRefusedWithTheValidForms(t *testing.T) {
	for text, want := range map[string]string{
		`"TCP://DB1:1/"`:            "[tcp://db1:1]",
		"a; tls://b\n[::1]:2,":      "[tcp://a:40800 tls://b:40802 tcp://[::1]:2]",
		"UNIX:///a B , ws://c/path": "[unix:/a B ws://c:40801]",
	} {
		equal(t, fmt.Sprint(must(parseServers(text))), want)
	}
	for _, text := range []string{",", "unix:", "http://a", "a:0", "a:65536", "::1", "a/b", "tcp://"} {
		says(t, errorOf(parseServers(text)), addressForms)
	}
	says(t, errorOf(parseServers("tcp://joe:secret@a")), `"tcp://...@a"`)
}

func TestFormsOfClientToml(t *testing.T) {
	path := t.TempDir() + "/client.toml"
	for _, text := range []string{
		`server="a,b"`, "\ufeff# it's\r\n\tserver = 'a,b' # \"c\"\r\n", "\rserver = [ # 'c'\r'a',\r\"b\", # ]\r]\r#",
	} {
		equal(t, must(readConfig(written(path, text))), Config{Server: "a,b"})
	}
	for text, want := range map[string]string{
		"\nserver = a": "line 2", "server = “a”": "straight", "[client]": "line 1", "server = ['a' 'b']": "line 1",
		"sever = 'a'": "not known", "ca='a'\nca='b'": "twice", "ca = ['a']": "one file", "server = []": "no server",
		"\xff\xfes\x00": "UTF-16", "# \xe9": "Latin-1", strings.Repeat("#", 70_000): "more than",
	} {
		says(t, errorOf(readConfig(written(path, text))), want)
	}
	says(t, errorOf(readConfig(t.TempDir())), "not a file")
}

func TestFieldsComeBeforeVariablesBeforeTheUsersFileBeforeTheHosts(t *testing.T) {
	home := t.TempDir()
	for name, value := range map[string]string{
		"HOME": home, "XDG_CONFIG_HOME": "", "DISTRILOCK_SERVER": `""`, "DISTRILOCK_TOKEN": "7", "DISTRILOCK_FENCE": "7",
	} {
		t.Setenv(name, value)
	}
	defer os.Remove(written(hostConfig, "server='host'\nca='/ca'\ncert='/cert'\nkey='/key'"))
	written(home+"/.config/distrilock/client.toml", "server='user'\ncert='~/me'\ntoken_file='token'")
	written(home+"/.config/distrilock/token", "\ufeff\"filed\"\r\n")
	settings := func(config Config) []string {
		config = must(newDialer(config)).config
		return []string{config.Server, config.Token, config.CA, config.Cert, config.Key}
	}
	equal(t, settings(Config{}), []string{"user", "filed", "/ca", home + "/me", ""})
	for _, name := range strings.Fields("SERVER TOKEN CA CERT KEY") {
		t.Setenv("DISTRILOCK_"+name, name)
	}
	equal(t, settings(Config{}), strings.Fields("SERVER TOKEN CA CERT KEY"))
	equal(t, settings(Config{Server: "s", Token: "t", CA: "a", Cert: "c"}), []string{"s", "t", "a", "c", ""})
}

func TestTheLocalSocketCountsOnlyInAPrivateDirectory(t *testing.T) {
	t.Setenv("DISTRILOCK_SERVER", "")
	chosen := func() string { return must(newDialer(Config{})).servers[0].address }
	folder := filepath.Join(os.Getenv("XDG_RUNTIME_DIR"), "distrilock")
	check(os.Mkdir(folder, 0o700))
	defer os.Remove(folder)
	defer must(net.Listen("unix", ownSocket())).Close()
	equal(t, filepath.Dir(chosen()), folder)
	check(os.Chmod(folder, 0o777))
	equal(t, chosen(), "127.0.0.1:40800")
	defer must(net.Listen("unix", packageSocket)).Close()
	equal(t, chosen(), packageSocket)
}

func TestBadSettingsAreRefusedWithoutShowingTheToken(t *testing.T) {
	for _, config := range []Config{
		{Token: "a secret"}, {Token: "secret", TokenFile: "a"}, {TokenFile: t.TempDir()}, {StopWithin: 30}, {Key: "a"},
	} {
		_, err := config.Connect(background)
		is(t, err, ErrConfig)
		equal(t, strings.Contains(fmt.Sprintf("%v %v %#v", err, config, &config), "secret"), false)
	}
}
