package distrilock

import (
	"fmt"
	"testing"
	"time"
)

func TestALongSilenceNeverOutlastsTheLock(t *testing.T) {
	for _, c := range []struct{ deadAfter, lockDelay, deadline int }{{300, 300, 262}, {45, 45, 34}, {300, 60, 49}, {300, 0, 20}} {
		welcome := parsed(fmt.Sprintf(`{"dead_after_ms":%d,"lock_delay_ms":%d}`, c.deadAfter*1000, c.lockDelay*1000))
		fitted := must(fitTiming(Config{}, welcome)).outlasting(2*time.Minute, welcome)
		equal(t, int(fitted.silenceMax.Seconds()), c.deadline)
		equal(t, fitted.heartbeat, 5*time.Second)
	}
}

func TestTheProgramsSilenceComesBeforeThatOfTheFile(t *testing.T) {
	root := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", root)
	written(root+"/distrilock/client.toml", `silence_max = "2m"`)
	equal(t, must(newDialer(Config{})).outlasts, 2*time.Minute)
	equal(t, must(newDialer(Config{SilenceMax: time.Minute})).outlasts, 0)
}
