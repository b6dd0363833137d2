package distrilock

import (
	"context"
	"errors"
	"log"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"
)

// testTimeout is how long something may take that has to happen, on a very busy machine.
const testTimeout = time.Minute

var background = context.Background()

// TestMain hides the host's settings, starts a daemon for the examples, and looks for leaks.
func TestMain(m *testing.M) {
	if os.Getenv(underRunsVariable) != "" {
		hostConfig = os.Getenv("XDG_CONFIG_HOME") + "/host.toml"
		underRuns()
		return
	}
	if _, err := os.Stat(program("distrilockd")); err != nil {
		log.Fatalf("%v; run cargo build, or set DISTRILOCK_PROGRAMS", err)
	}
	for _, name := range strings.Fields("TOKEN TOKEN_FILE CA CERT KEY FENCE") {
		os.Unsetenv("DISTRILOCK_" + name)
	}
	d := startDaemon()
	hostConfig, packageSocket = d.folder+"/host.toml", d.folder+"/package.sock"
	os.Setenv("XDG_CONFIG_HOME", d.folder)
	os.Setenv("XDG_RUNTIME_DIR", d.folder)
	os.Setenv("DISTRILOCK_SERVER", d.tcp)
	before := runtime.NumGoroutine()
	status := m.Run()
	if status == 0 {
		eventually("all goroutines end", func() bool { return runtime.NumGoroutine() <= before })
	}
	d.stop()
	os.Exit(status)
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func eventually(what string, holds func() bool) {
	for began := time.Now(); !holds(); time.Sleep(2 * time.Millisecond) {
		if time.Since(began) > testTimeout {
			panic("it does not happen: " + what)
		}
	}
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func is(t *testing.T, err error, kinds ...error) {
	t.Helper()
	for _, kind := range kinds {
		if !errors.Is(err, kind) {
			t.Errorf("got %v, want: %v", err, kind)
		}
	}
}

func says(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func written(path, text string) string {
	check(os.MkdirAll(filepath.Dir(path), 0o700))
	check(os.WriteFile(path, []byte(text), 0o600))
	return path
}

func connected(t *testing.T, config Config) *Client {
	config.ConnectTimeout = testTimeout
	client := must(config.Connect(background))
	t.Cleanup(func() { client.Close() })
	return client
}

// later makes a call in the background, and returns what waits for its result.
func later(call func() (*Lock, error)) func() (*Lock, error) {
	var lock *Lock
	outcome := new(result)
	go func() {
		var err error
		lock, err = call()
		outcome.settle(err)
	}()
	return func() (*Lock, error) {
		<-outcome.done()
		return lock, outcome.err
	}
}

// queue returns once the daemon has another waiter.
func queue(client *Client, name string, options ...Option) func() (*Lock, error) {
	before := must(client.Peek(background, name)).WaitersTotal
	waiter := later(func() (*Lock, error) { return client.Lock(background, name, options...) })
	eventually("it waits", func() bool { return must(client.Peek(background, name)).WaitersTotal > before })
	return waiter
}
