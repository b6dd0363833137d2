package distrilock

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Client is a connection to a daemon, for any number of locks and goroutines. It lives through a
// restart in which the daemon hands its sessions over. Once it has ended, connect again, or
// use [Do], which needs no client.
//
// Goroutines that want the same name queue in the client, in the order of their calls. A connection
// holds each name once, so the client opens another one for the first of them.
type Client struct {
	dialer    *dialer
	server    server
	main      *connection
	queues    *queues
	ancestors ancestorPeeks
	closing   context.Context // ends with Close
	close     context.CancelFunc

	// Set if the client belongs to [Config.Do]. It then has one connection, for one call at a time.
	lentFor *fullConfig

	configuring chan struct{} // has room for one element, which keeps the parts of two changes apart

	mutex  sync.Mutex
	extras map[*connection]bool
	idle   map[*connection]*time.Timer // extras that hold nothing, until their timer closes them
	shared map[string]*hold            // the latest shared hold of a name
}

func newClient(d *dialer, to server, main *connection) *Client {
	c := &Client{
		dialer: d, server: to, main: main, queues: newQueues(),
		ancestors: ancestorPeeks{byName: map[string]*ancestorPeek{}},
		extras:    map[*connection]bool{}, idle: map[*connection]*time.Timer{}, shared: map[string]*hold{},
		configuring: make(chan struct{}, 1),
	}
	c.closing, c.close = context.WithCancel(context.Background())
	return c
}

// Daemon is what a daemon says of itself.
type Daemon struct {
	Server      string // its address
	Node        string // the name of its host
	Directory   string // the file system of its lock directory: local, nfs4, ceph or unknown
	DirectoryID string // locks exclude each other only among daemons for which this is the same
	Session     string // what it calls this client's connection
	Identity    string // who it takes this client for, if it knows more than an address
}

// Connect connects to the daemon that the command distrilock would use. It is short for
// [Config.Connect] with no settings.
func Connect(ctx context.Context) (*Client, error) { return Config{}.Connect(ctx) }

// Connect tries one server after another until one answers. The context limits only that, not the
// life of the client. Errors are of the kind [ErrConfig] or [ErrConnect], and wrap their causes.
func (config Config) Connect(ctx context.Context) (*Client, error) {
	d, err := newDialer(config)
	if err != nil {
		return nil, failf(ErrConfig, "%v", err)
	}
	return d.connect(ctx, d.servers)
}

// connect needs at least one server.
func (d *dialer) connect(ctx context.Context, servers []server) (*Client, error) {
	var failures error
	for _, to := range servers {
		main, err := d.dial(ctx, to)
		switch {
		case err == nil:
			return newClient(d, to, main), nil
		case failures == nil:
			failures = err
		default:
			failures = failf(ErrConnect, "%v\n%v", failures, err)
		}
	}
	return nil, failures
}

// Daemon describes the daemon that has answered.
func (c *Client) Daemon() Daemon { return c.main.daemon }

// Done returns a channel that is closed when the client can acquire no more locks: its connection
// has ended, or is revoked or closed.
func (c *Client) Done() <-chan struct{} {
	stop := &c.main.session.stop
	stop.isListened.Store(true)
	stop.record()
	return c.main.ended.done()
}

// Err returns nil until Done is closed, and then the reason.
func (c *Client) Err() error {
	err := c.err()
	if err != nil {
		c.main.session.stop.record()
	}
	return err
}

// err is Err for the package's own use: the program learns of no stop by it.
func (c *Client) err() (err error) {
	c.main.with(func(s *session) { err = s.cannotAcquire() })
	return err
}

// Close releases all locks at once, so stop their work first. Their contexts are cancelled, and
// waiting calls fail with [ErrClosed]. It waits for the daemon for 2 seconds at most, and always
// returns nil: the end of the connection releases the locks too. Call it before the program ends,
// or a daemon behind a proxy keeps locks that are still held closed for its lock delay.
func (c *Client) Close() error {
	c.main.with((*session).bye)
	c.close()
	all := []*connection{c.main}
	c.mutex.Lock()
	for extra := range c.extras {
		all = append(all, extra)
	}
	c.mutex.Unlock()
	closeAll(all...)
	return nil
}

// Lock waits for a lock. If the context ends first, Lock returns its error and leaves nothing
// behind. The context limits only the wait: the lock is held until you release it or it is lost.
func (c *Client) Lock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	return c.LockEach(ctx, []Wanted{{Name: name}}, options...)
}

// TryLock is like Lock, but fails with [ErrBusy] instead of waiting.
func (c *Client) TryLock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	return c.Lock(ctx, name, append(append([]Option{}, options...), tryOnce)...)
}

// LockAll is like Lock for up to 64 names, which are acquired together or not at all. If one of
// them is lost, the lock counts as lost.
func (c *Client) LockAll(ctx context.Context, names []string, options ...Option) (*Lock, error) {
	wanted := make([]Wanted, len(names))
	for i, name := range names {
		wanted[i].Name = name
	}
	return c.LockEach(ctx, wanted, options...)
}

// LockEach is like LockAll, with a mode or slots for each name.
func (c *Client) LockEach(ctx context.Context, wanted []Wanted, options ...Option) (*Lock, error) {
	return c.acquire(ctx, valuesOnly{ctx}, wanted, options)
}

// Do waits for a lock, calls work, and releases the lock when work returns or panics. The context
// of work is cancelled when ctx is, or when the lock is lost; [FromContext] finds the lock in it.
//
// Do returns the error of work. If the lock was lost, the error is also of the kind [ErrLost], even
// if work has returned nil, and it is context.Canceled only if ctx has ended too.
func (c *Client) Do(ctx context.Context, name string, work func(context.Context) error, options ...Option) error {
	lock, err := c.acquire(ctx, ctx, []Wanted{{Name: name}}, options)
	if err != nil {
		return err
	}
	return lock.do(ctx, work)
}

// do is Do for a lock whose context descends from ctx.
func (l *Lock) do(ctx context.Context, work func(context.Context) error) (err error) {
	l.connection.with(func(*session) { l.claim.isOfDo = len(l.locks) == 1 })
	defer func() {
		switch released := l.Release(); {
		case released == nil || errors.Is(err, released):
		case err == nil, err == context.Canceled && ctx.Err() == nil:
			err = released
		case ctx.Err() == nil:
			err = failf(released, "%v; the work returned: %v", released, notCanceled{err})
		default:
			err = failf(released, "%v; the work returned: %v", released, err)
		}
	}()
	// Err reads the clock: the process may have been suspended since the grant.
	if err := l.Context().Err(); err != nil {
		return err
	}
	return doWork(l.Context(), work)
}
