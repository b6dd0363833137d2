package distrilock

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// scratchClone commits today's files under another address, tags them and packs them. Go takes a
// path with ".git" for a repository without asking a web server, and git may only read files.
const scratchClone = `
git config --global user.name Test
git config --global user.email test@git.invalid
git config --global protocol.allow never
git config --global protocol.file.allow always
git config --global --add "url.file://$PWD/distrilock.insteadOf" https://git.invalid/Some/locks
git config --global --add "url.file://$PWD/distrilock.insteadOf" https://git.invalid/Some/locks.git
git init -q distrilock
cd distrilock
tar -C "$PROJECT" --exclude node_modules --exclude '.*_cache' -c Cargo.toml SECURITY.md README.md clients crates debian docs packaging systemd | tar -x
sed -i "s|^HOMEPAGE=.*|HOMEPAGE=https://git.invalid/Some/locks.git|" packaging/addresses
packaging/readdress
git add Cargo.toml clients/go
git commit -qm Release
git tag "clients/go/v$VERSION"
cmp "$(clients/go/pack ../archive)" "$(clients/go/pack ../again)"
`

// A new user follows docs/clients/go.md in each of its three ways, offline.
func TestTheManualsProgramWorksAfterEachWayToInstall(t *testing.T) {
	d, scratch := daemonFor(t), t.TempDir()
	version := regexp.MustCompile(`(?m)^version = "(.+)"`).FindSubmatch(must(os.ReadFile("../../Cargo.toml")))[1]
	shell := func(folder, script string) string {
		var log bytes.Buffer
		command := exec.Command("bash", "-euc", script)
		command.Dir, command.Stderr = folder, &log
		command.Env = append(os.Environ(), "VERSION="+string(version), "PROJECT="+must(filepath.Abs("../..")),
			"GIT_CONFIG_GLOBAL="+scratch+"/gitconfig", "GOPROXY=direct", "GOSUMDB=off", "GOWORK=off",
			"GOFLAGS=-modcacherw -buildvcs=false", "GOMODCACHE="+folder+"-cache", "DISTRILOCK_SERVER="+d.tcp)
		output, err := command.Output()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, &log)
		}
		return string(output)
	}
	shell(scratch, scratchClone)
	manual := string(must(os.ReadFile(scratch + "/distrilock/docs/clients/go.md")))
	blocks := regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllStringSubmatch(manual, -1)
	equal(t, len(blocks), 4+len(fragments))
	first := blocks[0][1]
	for i, way := range []string{"clone", "tag", "archive"} {
		written(filepath.Join(scratch, way, "main.go"), first)
		shell(filepath.Join(scratch, way), "go mod init nightly\n"+blocks[1+i][1])
	}
	equal(t, shell(scratch, "cat tag/go.sum"), shell(scratch, "cat archive/go.sum"))
	const finished = "finished part 1\nfinished part 2\nfinished part 3\n"
	equal(t, shell(scratch+"/archive", "go build && ./nightly"), finished)
	equal(t, besideHolder(t, d, exec.Command(scratch+"/archive/nightly"), "nightly"), finished)

	// The same program with endless work is killed, and kicked; then it meets a restart, and the
	// daemon's end.
	written(scratch+"/clone/main.go", strings.Replace(first, "part <= 3", "", 1))
	shell(scratch+"/clone", "go build")
	client := d.client(t)
	locked := func() bool { return must(client.Peek(background, "nightly")).Locked }
	var log bytes.Buffer
	start := func() *exec.Cmd {
		nightly := exec.Command(scratch + "/clone/nightly")
		nightly.Env, nightly.Stderr = []string{"DISTRILOCK_SERVER=" + d.tcp}, &log
		output := must(nightly.StdoutPipe())
		check(nightly.Start())
		must(output.Read(make([]byte, 1)))
		return nightly
	}
	nightly := start()
	check(nightly.Process.Kill())
	says(t, nightly.Wait(), "killed")
	eventually("the lock is free", func() bool { return !locked() })
	nightly = start()
	d.command("kick", "--reason", "test", must(client.Peek(background, "nightly")).Holders[0].Session)
	says(t, nightly.Wait(), "exit status 1")
	equal(t, strings.Contains(log.String(), "the lock nightly is lost: revoked by"), true)
	log.Reset()
	nightly = start()
	d.leave()
	d.run()
	equal(t, locked(), true)
	d.stop()
	says(t, nightly.Wait(), "exit status 1")
	equal(t, strings.Contains(log.String(), "the lock nightly is lost"), true)
}

// fragments describes the manual's examples that are no whole programs, in their order.
var fragments = []struct {
	ending, output string   // the code that completes it, and what that prints
	name           string   // what a competitor holds
	options        []Option // and how
}{
	{"show(lock, err)", "[rig1]\n", "nightly", nil},
	{"show(lock, err)", "[rig1 rig2 probe1]\n", "rig", []Option{PoolOf("rig", Selector{}.Among("rig2"))}},
	{`check(err); defer client.Close(); show(client.Lock(ctx, "a"))`, "[]\n", "a", nil},
}

// aroundFragments runs the fragment whose number is its argument.
const aroundFragments = `package main
import ("context"; "fmt"; "os"; distrilock %q)
func check(err error) { if err != nil { panic(err) } }
func show(lock *distrilock.Lock, err error) {
	check(err)
	var names []string
	for _, member := range lock.Members() { names = append(names, member.Name) }
	fmt.Println(names)
	check(lock.Release())
}
func main() {
	ctx := context.Background()
	client, err := distrilock.Connect(ctx)
	check(err)
	defer client.Close()
	switch os.Args[1] { %s }
}`

// Each fragment of docs/clients/go.md runs alone, and beside a holder of its lock.
func TestTheFragmentsOfTheManual(t *testing.T) {
	d, scratch := daemonFor(t), t.TempDir()
	manual := string(must(os.ReadFile("../../docs/clients/go.md")))
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(manual, -1)[1:]
	if len(blocks) != len(fragments) {
		t.Fatalf("the manual has %d fragments, and this test knows %d", len(blocks), len(fragments))
	}
	cases := ""
	for i, block := range blocks {
		// The manual's hosts are made up.
		code := regexp.MustCompile(`tls://[^,"]+`).ReplaceAllString(block[1], d.tls)
		cases += fmt.Sprintf("case \"%d\":\n%s%s\n", i, code, fragments[i].ending)
	}
	source := written(scratch+"/main.go", fmt.Sprintf(aroundFragments, reflect.TypeOf(Config{}).PkgPath(), cases))
	if output, err := exec.Command("go", "build", "-o", scratch+"/fragments", source).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	written(scratch+"/ca.pem", string(must(os.ReadFile(certificate("ca.pem")))))
	written(scratch+"/me.pem", string(must(os.ReadFile(certificate("client.pem")))))
	board := Labels{"board": "rpi4"}
	members := []Member{{"rig1", board}, {"rig2", board}, {"rig3", board}, {"probe1", nil}, {"probe2", nil}}
	admin := connected(t, Config{Server: d.unix})
	must(admin.Configure(background, SetMembers("rig", members...), SetFixedOrder("rig", true)))

	for i, fragment := range fragments {
		command := func() *exec.Cmd {
			command := exec.Command(scratch+"/fragments", fmt.Sprint(i))
			command.Dir = scratch
			return command
		}
		equal(t, startExample(t, d, command())(), fragment.output)
		equal(t, besideHolder(t, d, command(), fragment.name, fragment.options...), fragment.output)
	}
}

// startExample returns what waits for the program's success, and has all that it printed.
func startExample(t *testing.T, d *testDaemon, example *exec.Cmd) func() string {
	var output bytes.Buffer
	example.Env = []string{"DISTRILOCK_SERVER=" + d.tcp}
	example.Stdout = &output
	example.Stderr = &output
	check(example.Start())
	return func() string {
		equal(t, example.Wait(), nil)
		return output.String()
	}
}

// besideHolder holds a lock until the program waits for it, and returns the program's output.
func besideHolder(t *testing.T, d *testDaemon, example *exec.Cmd, name string, options ...Option) string {
	competitor := d.client(t)
	held := must(competitor.Lock(background, name, options...))
	output := startExample(t, d, example)
	eventually("the example waits", func() bool { return must(competitor.Peek(background, name)).WaitersTotal == 1 })
	check(held.Release())
	return output()
}
