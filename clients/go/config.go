package distrilock

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"regexp"
	"time"
)

// Config says how to connect. A field that is empty comes from its variable, otherwise from
// the user's client.toml, otherwise from the host's (docs/reference/client-toml.md).
type Config struct {
	// Server is tcp://HOST:PORT, tls://HOST:PORT or unix:PATH, or several separated by commas
	// ($DISTRILOCK_SERVER). The default is a local socket on which a daemon listens, and otherwise
	// tcp://127.0.0.1:40800.
	Server string

	// Token is a credential for the daemon, and TokenFile the file that contains one
	// ($DISTRILOCK_TOKEN, $DISTRILOCK_TOKEN_FILE). Set one at most.
	Token, TokenFile string
	// TokenInClear allows sending the token to another host without TLS.
	TokenInClear bool

	// CA is the file with the authorities of servers ($DISTRILOCK_CA); by default, the system's.
	CA string
	// Cert and Key are the files with this client's certificate and its key ($DISTRILOCK_CERT,
	// $DISTRILOCK_KEY). Without Key, the key is in Cert.
	Cert, Key string
	// TLS is used for tls:// servers in place of CA, Cert and Key.
	TLS *tls.Config

	// Name and Note are what others see of this program, cut to 128 and 256 bytes. The default name
	// is USER@HOST.
	Name, Note string

	// ConnectTimeout is how long each server has to answer; by default 10 seconds.
	ConnectTimeout time.Duration
	// StopWithin is how long the program takes to stop its work once a lock is lost; by default 10
	// seconds, or less if the file server's lease is short.
	StopWithin time.Duration
	// SilenceMax is the longest silence of the daemon that the client tolerates; by default 20
	// seconds. It is shortened to fit the daemon's --dead-after. Without it, silence_max in
	// client.toml applies, if that is set.
	SilenceMax time.Duration
}

// Format prints the settings without the token.
func (config Config) Format(out fmt.State, _ rune) {
	type fields Config
	if config.Token != "" {
		config.Token = "[token]"
	}
	fmt.Fprintf(out, "%+v", fields(config))
}

func (config Config) check() error {
	for _, span := range []time.Duration{config.ConnectTimeout, config.StopWithin, config.SilenceMax} {
		if span != 0 && span < time.Millisecond {
			return fmt.Errorf("%v is too short for a time in Config; give it a unit, as in 10*time.Second", span)
		}
	}
	switch {
	case config.SilenceMax != 0 && config.SilenceMax < silenceMin:
		return fmt.Errorf("set Config.SilenceMax to %v at least", silenceMin)
	case config.Token != "" && config.TokenFile != "":
		return errors.New("set either Config.Token or Config.TokenFile")
	case config.Key != "" && config.Cert == "":
		return errors.New("a key needs its certificate; set Config.Cert too")
	}
	return nil
}

// fill takes from other what is not set. A key belongs to its certificate.
func (config *Config) fill(other Config) {
	if config.Server == "" {
		config.Server = other.Server
	}
	if config.Token == "" && config.TokenFile == "" {
		config.Token, config.TokenFile = other.Token, other.TokenFile
	}
	if config.CA == "" {
		config.CA = other.CA
	}
	if config.Cert == "" {
		config.Cert, config.Key = other.Cert, other.Key
	}
}

func configOfVariables() Config {
	config := Config{
		Server: unquoted(os.Getenv("DISTRILOCK_SERVER")), TokenFile: os.Getenv("DISTRILOCK_TOKEN_FILE"),
		CA: os.Getenv("DISTRILOCK_CA"), Cert: os.Getenv("DISTRILOCK_CERT"), Key: os.Getenv("DISTRILOCK_KEY"),
	}
	// `distrilock run --fence` sets both variables to the fence.
	if token := os.Getenv("DISTRILOCK_TOKEN"); token != os.Getenv("DISTRILOCK_FENCE") {
		config.Token = unquoted(token)
	}
	return config
}

var tokenForm = regexp.MustCompile(`^[!-~]{1,256}$`)

func (config *Config) readToken() error {
	source := "Config.Token or $DISTRILOCK_TOKEN"
	if config.Token == "" {
		if source = config.TokenFile; source == "" {
			return nil
		}
		text, err := readText(source)
		if err != nil {
			return fmt.Errorf("cannot read the token: %w", err)
		}
		config.Token = unquoted(text)
	}
	if !tokenForm.MatchString(config.Token) {
		return fmt.Errorf("%s does not contain a token: one line of 1 to 256 visible ASCII characters", source)
	}
	return nil
}

// fullConfig is a Config with what the variables and the files add. If two are equal, a connection
// that was opened for one serves the other.
type fullConfig struct {
	config   Config
	source   string        // of config.Server, for errors
	outlasts time.Duration // see dialer
	user     int           // whom a Unix socket identifies
}

// complete never skips a mistake: the program might then ask a daemon whose locks mean nothing to
// the others.
func (config Config) complete() (fullConfig, error) {
	if err := config.check(); err != nil {
		return fullConfig{}, err
	}
	source := "Config.Server"
	if config.Server == "" {
		source = "$DISTRILOCK_SERVER" // Files report their own mistakes.
	}
	config.fill(configOfVariables())
	var outlasts time.Duration
	for _, path := range configFiles() {
		ofFile, err := readConfig(path)
		if err != nil {
			return fullConfig{}, err
		}
		config.fill(ofFile)
		if config.SilenceMax == 0 && outlasts == 0 {
			outlasts = ofFile.SilenceMax
		}
	}
	if err := config.readToken(); err != nil {
		return fullConfig{}, err
	}
	if config.ConnectTimeout == 0 {
		config.ConnectTimeout = 10 * time.Second
	}
	return fullConfig{config, source, outlasts, os.Geteuid()}, nil
}

func newDialer(config Config) (*dialer, error) {
	full, err := config.complete()
	if err != nil {
		return nil, err
	}
	return full.dialer()
}

// dialer finds the servers. If none is named, that takes a connection to this host's daemon.
func (full fullConfig) dialer() (*dialer, error) {
	config := full.config
	if config.Server == "" {
		warnIfClosed()
		warnIfDamaged()
		if path := localSocket(); path != "" {
			return &dialer{config, []server{{"unix", path}}, full.outlasts}, nil
		}
		config.Server = "tcp://127.0.0.1"
	}
	servers, err := parseServers(config.Server)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", full.source, err)
	}
	return &dialer{config, servers, full.outlasts}, nil
}
