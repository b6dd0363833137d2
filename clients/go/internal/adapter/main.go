// Adapter lets clients/conformance drive the Go client; the README there describes the commands.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"os/exec"
	"sync"
	"time"

	distrilock "example.com/distrilock/clients/go"
)

type command struct {
	Do, Server, Token, Lock, Mode, Text string
	Member, Reason, Watch               string
	ID                                  int
	Block                               bool
	Where                               distrilock.Labels
	Kinds                               []kind
	ByMember                            bool `json:"by_member"`
	Summary, Changes                    bool
	AgeMS                               int64 `json:"age_ms"`
	Locks, Resources, Names             []string
	NoWait                              []string `json:"no_wait"`
	Sequence                            *uint64
	Sequences                           []uint64
	Slots, Take, Priority, Status       int
	Priorities                          []int
	Fence                               bool
	Replace                             distrilock.Replacing
	WaitMS                              *int64 `json:"wait_ms"`
	TimeoutMS                           int64  `json:"timeout_ms"`
	Per, Zone, Key                      string
	Success, Join, Lingers, Fails       bool
	Blind                               bool
	EveryMS                             int64 `json:"every_ms"`
}

// Other files add what the libraries of earlier releases lack.
var (
	newerCommands  = map[string]func(command){}
	newerAbilities []string
)

type kind struct {
	Take            int
	Where           distrilock.Labels
	Members, Except []string
}

func (c command) selectors() (all []distrilock.Selector) {
	for _, each := range c.Kinds {
		selector := distrilock.Selector{Take: each.Take, Where: each.Where}.Except(each.Except...)
		if each.Members != nil {
			selector = selector.Among(each.Members...)
		}
		all = append(all, selector)
	}
	return all
}

type answer map[string]any

// entered is a lock of the command enter.
type entered struct {
	lock  *distrilock.Lock
	leave func() error
}

type adapter struct {
	client *distrilock.Client
	lock   *distrilock.Lock
	many   []*distrilock.Lock

	entered map[int]entered

	tasks []chan error
	mutex sync.Mutex
	order []int
}

func say(a answer) {
	if err := json.NewEncoder(os.Stdout).Encode(a); err != nil {
		log.Fatal(err)
	}
}

func outcome(success string, err error) answer {
	var refused *distrilock.RefusedError
	switch {
	case err == nil:
		return answer{"result": success}
	case errors.Is(err, context.Canceled):
		return answer{"result": "cancelled"}
	case errors.Is(err, distrilock.ErrLost):
		return answer{"result": "lost", "why": err.Error()}
	case errors.As(err, &refused):
		return answer{"result": "refused", "error": refused.Word, "why": err.Error(), "paused": errors.Is(err, distrilock.ErrPaused)}
	case errors.Is(err, distrilock.ErrIncomplete):
		return answer{"result": "incomplete"}
	case errors.Is(err, distrilock.ErrBadName):
		return answer{"result": "refused", "error": "bad_name", "why": err.Error()}
	case errors.Is(err, distrilock.ErrDeadlock):
		return answer{"result": "refused", "error": "deadlock", "why": err.Error()}
	}
	return answer{"result": "failed", "why": err.Error()}
}

func (c command) options() []distrilock.Option {
	// The scripted daemon expects every request on the connection that it has accepted.
	options := []distrilock.Option{distrilock.SameConnection(), distrilock.Priority(c.Priority), distrilock.Replace(c.Replace)}
	add := func(wanted bool, option distrilock.Option) {
		if wanted {
			options = append(options, option)
		}
	}
	add(c.Mode == "shared", distrilock.Shared())
	add(c.Slots != 0, distrilock.Slots(c.Slots))
	add(c.Take != 0 && c.Mode != "pool", distrilock.Take(c.Take))
	if c.Kinds != nil {
		options = append(options, distrilock.PoolOf(c.Locks[len(c.Locks)-1], c.selectors()...))
	} else if c.Mode == "pool" {
		if c.Take == 0 {
			c.Take = 1
		}
		options = append(options, distrilock.Pool(c.Take, c.Where, c.Locks[len(c.Locks)-1]))
	}
	add(c.Fence, distrilock.Fence())
	options = append(options, distrilock.Resource(c.Resources...), distrilock.NoWait(c.NoWait...))
	if c.Sequence != nil {
		options = append(options, distrilock.Sequence(*c.Sequence))
	}
	if c.WaitMS != nil {
		options = append(options, distrilock.Wait(time.Duration(*c.WaitMS)*time.Millisecond))
	}
	return options
}

func (a *adapter) acquire(ctx context.Context, c command) {
	if c.Locks == nil {
		c.Locks = []string{c.Lock}
	}
	lock, err := a.client.LockAll(ctx, c.Locks, c.options()...)
	if err != nil {
		say(outcome("", err))
		return
	}
	a.lock = lock
	members, ranges := []answer{}, [][]int{}
	for _, member := range lock.Members() {
		members = append(members, answer{"name": member.Name, "labels": member.Labels})
	}
	for _, each := range lock.Share(c.Locks[len(c.Locks)-1]).Ranges {
		ranges = append(ranges, []int{each.First, each.Count})
	}
	say(answer{"result": "held", "fence": lock.Fence(), "slots": lock.Slots(), "members": members, "ranges": ranges})
	go func() {
		if <-lock.Context().Done(); errors.Is(lock.Err(), distrilock.ErrLost) {
			say(answer{"event": "lost"})
		}
	}()
}

func (a *adapter) enter(ctx context.Context, c command) answer {
	client := a.client
	if c.Server != "" {
		var err error
		if client, err = (distrilock.Config{Server: c.Server}).Connect(ctx); err != nil {
			return outcome("", err)
		}
	}
	e, err := hold(ctx, client, c)
	if err != nil {
		return outcome("", err)
	}
	a.entered[c.ID] = e
	if c.Watch == "listen" {
		done := e.lock.Context().Done()
		go func() {
			if <-done; errors.Is(e.lock.Err(), distrilock.ErrLost) {
				say(answer{"event": "lost", "id": c.ID})
			}
		}()
	}
	return answer{"result": "held", "slots": e.lock.Slots()}
}

// hold acquires a lock with Lock, or for a block with Do.
func hold(ctx context.Context, client *distrilock.Client, c command) (entered, error) {
	if !c.Block {
		lock, err := client.Lock(ctx, c.Lock, c.options()...)
		return entered{lock, lock.Release}, err
	}
	begun, mayEnd, ended := make(chan *distrilock.Lock), make(chan struct{}), make(chan error)
	go func() {
		ended <- client.Do(context.Background(), c.Lock, func(ctx context.Context) error {
			begun <- distrilock.FromContext(ctx)
			<-mayEnd
			return nil
		}, c.options()...)
	}()
	select {
	case lock := <-begun:
		return entered{lock, func() error { close(mayEnd); return <-ended }}, nil
	case err := <-ended:
		return entered{}, err
	}
}

// atOnce makes n calls at the same time, and returns one of their errors.
func atOnce(n int, call func(int) error) (err error) {
	results := make(chan error)
	for i := 0; i < n; i++ {
		go func(i int) { results <- call(i) }(i)
	}
	for i := 0; i < n; i++ {
		if result := <-results; result != nil {
			err = result
		}
	}
	return err
}

// announcing reports the first look at Done, which a call takes once it has its place in the queue.
// Goroutines have no other order.
type announcing struct {
	context.Context
	once   sync.Once
	queued chan struct{}
}

func (ctx *announcing) Done() <-chan struct{} {
	ctx.once.Do(func() { close(ctx.queued) })
	return ctx.Context.Done()
}

func (a *adapter) startTasks(c command) (err error) {
	if c.Server != "" && len(a.tasks) == 0 {
		if a.client, err = (distrilock.Config{Server: c.Server}).Connect(context.Background()); err != nil {
			return err
		}
	}
	for i, priority := range c.Priorities {
		options := []distrilock.Option{distrilock.Priority(priority)}
		if c.Sequences != nil {
			options = append(options, distrilock.Sequence(c.Sequences[i]))
		}
		index, ended := len(a.tasks), make(chan error, 1)
		a.tasks = append(a.tasks, ended)
		ctx := &announcing{Context: context.Background(), queued: make(chan struct{})}
		go func() {
			defer ctx.Done()
			ended <- a.client.Do(ctx, c.Lock, func(context.Context) error {
				a.mutex.Lock()
				defer a.mutex.Unlock()
				a.order = append(a.order, index)
				return nil
			}, options...)
		}()
		<-ctx.queued
	}
	return nil
}

func (a *adapter) joinTasks() answer {
	for _, ended := range a.tasks {
		if err := <-ended; err != nil {
			return outcome("", err)
		}
	}
	return answer{"result": "joined", "order": a.order}
}

func (a *adapter) watch(ctx context.Context, name string) error {
	seen := errors.New("seen")
	err := a.client.Watch(ctx, func(snapshot distrilock.Snapshot) error {
		for _, lock := range snapshot.Locks {
			if lock.Name == name {
				return seen
			}
		}
		return nil
	})
	if err == seen {
		return nil
	}
	return err
}

// manage carries out a command about the settings or the history.
func (a *adapter) manage(ctx context.Context, c command) answer {
	var names, members []string
	with := func(said answer, member string) answer {
		said[member], said["members"] = names, members
		return said
	}
	switch c.Do {
	case "settings":
		all, err := a.client.Settings(ctx)
		for _, each := range all {
			for _, member := range each.Members {
				members = append(members, member.Name)
			}
			for _, pause := range each.Pauses {
				members = append(members, pause.Member)
			}
			names = append(names, each.Name)
		}
		return with(outcome("listed", err), "names")
	case "set_members":
		pool := make([]distrilock.Member, len(c.Names))
		for i, name := range c.Names {
			pool[i].Name = name
		}
		return outcome("configured", atOnce(len(c.Locks), func(i int) error {
			_, err := a.client.Configure(ctx, distrilock.SetMembers(c.Locks[i], pool...))
			return err
		}))
	case "pause":
		done, err := a.client.Configure(ctx, distrilock.SetPause(c.Lock, distrilock.Pause{Member: c.Member, Reason: c.Reason}))
		for _, each := range done.Unconfirmed {
			names = append(names, each.Node)
		}
		return with(outcome("configured", err), "unconfirmed")
	}
	history, err := a.client.History(ctx, distrilock.HistoryQuery{
		Age: time.Duration(c.AgeMS) * time.Millisecond, Summary: c.Summary, ByMember: c.ByMember, Changes: c.Changes,
	})
	for _, each := range history.Events {
		names = append(names, each.Name)
	}
	for _, each := range history.Summaries {
		names, members = append(names, each.Name), append(members, each.Member)
	}
	for _, each := range history.Changes {
		names, members = append(names, each.Name), append(members, each.Member)
	}
	return with(outcome("listed", err), "names")
}

func (a *adapter) carryOut(ctx context.Context, c command) {
	var err error
	switch c.Do {
	case "connect":
		timeout := time.Duration(c.TimeoutMS) * time.Millisecond
		a.client, err = distrilock.Config{Server: c.Server, Token: c.Token, ConnectTimeout: timeout}.Connect(ctx)
		say(outcome("connected", err))
	case "acquire":
		a.acquire(ctx, c)
	case "enter":
		say(a.enter(ctx, c))
	case "look":
		say(outcome("held", a.entered[c.ID].lock.Err()))
	case "leave":
		say(outcome("released", a.entered[c.ID].leave()))
	case "release":
		say(outcome("released", a.lock.Release()))
	case "close":
		say(outcome("closed", a.client.Close()))
	case "check":
		say(outcome("held", a.lock.Err()))
	case "verify":
		say(outcome("held", a.lock.Verify(ctx)))
	case "acquire_each":
		a.many = make([]*distrilock.Lock, len(c.Locks))
		say(outcome("held", atOnce(len(a.many), func(i int) (err error) {
			a.many[i], err = a.client.TryLock(ctx, c.Locks[i])
			return err
		})))
	case "check_each":
		lost := []string{}
		for _, lock := range a.many {
			if lock.Err() != nil {
				lost = append(lost, lock.Name())
			}
		}
		say(answer{"result": "checked", "lost": lost})
	case "release_each":
		say(outcome("released", atOnce(len(a.many), func(i int) error {
			if err := a.many[i].Release(); !errors.Is(err, distrilock.ErrLost) {
				return err
			}
			return nil
		})))
	case "start_tasks":
		say(outcome("started", a.startTasks(c)))
	case "join_tasks":
		say(a.joinTasks())
	case "name_of_text":
		name, err := distrilock.NameOfText(c.Text)
		said := outcome("text", err)
		said["text"] = name
		say(said)
	case "shown_name":
		say(answer{"result": "text", "text": distrilock.ShownName(c.Text)})
	case "watch":
		say(outcome("seen", a.watch(ctx, c.Lock)))
	case "report":
		say(outcome("reported", a.lock.Report(ctx, c.Status)))
	case "settings", "set_members", "pause", "history":
		say(a.manage(ctx, c))
	case "spawn":
		child := exec.Command("sleep", "60")
		if err := child.Start(); err != nil {
			log.Fatal(err)
		}
		say(answer{"result": "spawned", "pid": child.Process.Pid})
	default:
		log.Fatalf("%q is not a command", c.Do)
	}
}

func main() {
	// A Go program cannot fork without starting another program.
	say(answer{"can": append([]string{
		"cancel", "close", "exit", "fence", "job", "limit", "many", "names", "priority", "queue", "replace", "roles",
		"run", "sequence", "several", "shared", "slots", "spawn", "tasks", "token", "verify", "watch",
		"history", "pool", "settings", "cycles", "detached", "changes", "pieces", "report", "select", "nest", "overdue",
	}, newerAbilities...)})
	a := adapter{entered: map[int]entered{}}
	var turn sync.Mutex
	cancelLatest := func() {}
	// Go runs nothing at exit, so programs close their client.
	defer func() {
		cancelLatest()
		turn.Lock()
		defer turn.Unlock()
		if a.client != nil {
			a.client.Close()
		}
	}()
	for input := json.NewDecoder(os.Stdin); ; {
		c := command{WaitMS: new(int64)} // Absent means 0, and null means no limit.
		if input.Decode(&c) != nil || c.Do == "exit" {
			return
		}
		if begin := newerCommands[c.Do]; begin != nil {
			begin(c)
			continue
		}
		if c.Do == "cancel" {
			cancelLatest()
			continue
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancelLatest = cancel
		turn.Lock()
		go func() {
			defer turn.Unlock()
			defer cancel()
			a.carryOut(ctx, c)
		}()
	}
}
