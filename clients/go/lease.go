package folkmoot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	pollWait    = 10 * time.Second
	pollTimeout = 15 * time.Second
	giveUpLimit = time.Second // a wait that cannot be withdrawn expires with its lease
)

type validity struct {
	ID, Fence string
	Token     int64
	Waited    float64
	ValidFor  float64 `json:"valid_for"`
}

// Lease owns map keys, which are deleted when it ends. It is renewed until Release is called.
type Lease struct {
	client *Client
	id     string
	ttl    time.Duration
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu       sync.Mutex
	renewal  string // the path that renews it
	deadline time.Time
	timer    *time.Timer
	failure  error // the last one since a renewal succeeded
}

// NewLease creates a lease that ends ttl after its last renewal. ctx limits only the creation.
func (c *Client) NewLease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	create := request{method: "POST", path: "leases", repeatable: true, timeout: min(max(ttl/2, time.Second), c.timeout/2)}
	v, sent, err := timedCall[validity](ctx, c, create.with("ttl", seconds(ttl)).with("label", c.label))
	if err != nil {
		return nil, err
	}
	l := &Lease{client: c, id: v.ID, ttl: ttl, renewal: "leases/" + v.ID + "/renew"}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	l.extend(sent, v)
	go l.keepRenewing(sent, v)
	return l, nil
}

// Format prints the lease without its secret ID.
func (l *Lease) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "Lease(ttl %v)", l.ttl) }

// Context is cancelled on release, and before the cluster could end the lease. In the second
// case, context.Cause matches ErrLost. Stop the work, and then call Release.
func (l *Lease) Context() context.Context { return leaseContext{l.ctx, l} }

// Release cancels Context and ends the lease. It can be repeated. If it fails, the lease expires.
func (l *Lease) Release() error { return l.release(max(l.ttl, giveUpLimit)) }

func (l *Lease) release(limit time.Duration) error {
	l.cancel(nil)
	l.mu.Lock()
	l.timer.Stop()
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(l.ctx), limit)
	defer cancel()
	r := request{method: "DELETE", path: "leases/" + l.id, repeatable: true, timeout: min(limit, l.client.timeout) / 2}
	_, err := call[struct{}](ctx, l.client, r)
	return err
}

// leaseContext reads the clock, because a process that was paused can run before its timers fire.
type leaseContext struct {
	context.Context
	lease *Lease
}

func (c leaseContext) Done() <-chan struct{} { c.lease.check(); return c.Context.Done() }
func (c leaseContext) Err() error            { c.lease.check(); return c.Context.Err() }

func (l *Lease) check() {
	l.mu.Lock()
	expired := !l.deadline.IsZero() && !time.Now().Before(l.deadline)
	failure := l.failure
	l.mu.Unlock()
	if expired && failure != nil {
		// It is not wrapped: a renewal's ErrOutcomeUnknown must not be taken for a write's.
		l.cancel(fmt.Errorf("%w: it could not be renewed in time; last error: %v", ErrLost, failure))
	} else if expired {
		l.cancel(fmt.Errorf("%w: it could not be renewed in time", ErrLost))
	}
}

// extend moves the deadline. It keeps a tenth of the validity for the holder to stop in.
func (l *Lease) extend(sent time.Time, v validity) {
	l.check()
	l.mu.Lock()
	defer l.mu.Unlock()
	if deadline := sent.Add(duration(v.Waited + 0.9*v.ValidFor)); deadline.After(l.deadline) {
		if l.timer != nil {
			l.timer.Stop()
		}
		l.deadline, l.timer = deadline, time.AfterFunc(time.Until(deadline), l.check)
	}
}

func (l *Lease) keepRenewing(sent time.Time, v validity) {
	for sleep(l.Context(), time.Until(sent.Add(duration(v.Waited+v.ValidFor/3)))) {
		if renewed := l.renew(); renewed != nil {
			sent, v = renewed.sent, renewed.validity
			l.extend(sent, v)
		}
	}
}

// renewal is one attempt to renew a lease.
type renewal struct {
	via      route
	sent     time.Time
	validity validity
	err      error
}

// renew returns the first attempt that succeeds, or nil if the lease ends. Attempts overlap,
// because a load balancer can send several in a row to a gateway that hangs.
func (l *Lease) renew() *renewal {
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	c, finished := l.client, make(chan *renewal)
	timeout := min(l.ttl/4, c.timeout/2)
	var pending []*renewal
	next := time.After(0)
	for turn, failures := c.current.Load(), 0; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-next:
			one := &renewal{via: c.route(turn), sent: time.Now()}
			pending, turn = append(pending, one), turn+1
			next = time.After(max(timeout/8, 20*time.Millisecond))
			go l.send(ctx, one, timeout, finished)
		case one := <-finished:
			l.mu.Lock()
			l.failure = one.err
			l.mu.Unlock()
			position := slices.Index(pending, one)
			if one.err == nil {
				for _, overtaken := range pending[:position] {
					c.abandon(overtaken.via)
				}
				return one
			}
			if errors.Is(one.err, ErrLost) {
				l.cancel(one.err)
			}
			if pending = slices.Delete(pending, position, position+1); len(pending) == 0 {
				next, failures = time.After(backoff(failures)), failures+1
			}
		}
	}
}

func (l *Lease) send(ctx context.Context, one *renewal, timeout time.Duration, finished chan<- *renewal) {
	l.mu.Lock()
	r := request{method: "POST", path: l.renewal, timeout: timeout}
	l.mu.Unlock()
	one.validity, one.err = attempt[validity](ctx, l.client, one.via, r)
	select {
	case finished <- one:
	case <-ctx.Done():
	}
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

// Grant is a held lock or a leadership term. Each has a lease of its own.
type Grant struct {
	*Lease
	Token     int64 // the fencing token, for external systems
	id, fence string
}

// Format prints the grant without its secret ID.
func (g Grant) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "Grant(token %d)", g.Token) }

// Lock waits for a lock until ctx ends, and holds it until Release is called. If this process
// dies, the lock is freed after ttl. Locks are not reentrant.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration) (*Grant, error) {
	return c.acquire(ctx, c.lockRequest(name), ttl, (*Lease).await)
}

// TryLock is like Lock, but returns ErrHeld instead of waiting for another holder.
func (c *Client) TryLock(ctx context.Context, name string, ttl time.Duration) (*Grant, error) {
	return c.acquire(ctx, c.lockRequest(name), ttl, (*Lease).try)
}

func (c *Client) lockRequest(name string) request {
	return request{method: "POST", path: "locks/" + segment(name) + "/acquire"}.with("label", c.label)
}

// acquire obtains a grant under a new lease, and starts again if that lease is lost first.
func (c *Client) acquire(ctx context.Context, r request, ttl time.Duration,
	obtain func(*Lease, context.Context, request) (*Grant, error)) (*Grant, error) {
	for {
		lease, err := c.NewLease(ctx, ttl)
		if err != nil {
			return nil, err
		}
		grant, err := obtain(lease, ctx, r.with("lease", lease.id))
		if err == nil {
			return grant, nil
		}
		lease.release(giveUpLimit)
		if !errors.Is(err, ErrLost) {
			return nil, err
		}
	}
}

func (l *Lease) grant(v validity) *Grant {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renewal = "grants/" + v.ID + "/renew" // also notices a grant that was broken
	return &Grant{Lease: l, Token: v.Token, id: v.ID, fence: v.Fence}
}

func (l *Lease) try(ctx context.Context, r request) (*Grant, error) {
	r.repeatable = true
	v, err := call[validity](ctx, l.client, r)
	if err != nil {
		return nil, err
	}
	if l.Context().Err() != nil {
		return nil, ErrLost
	}
	return l.grant(v), nil
}

// await polls for a grant. Repeating the request with the same lease continues the same wait.
func (l *Lease) await(ctx context.Context, r request) (*Grant, error) {
	r.timeout = pollTimeout
	r = r.with("keep_place", "true").with("wait", seconds(pollWait))
	polling, cancel := context.WithCancel(l.ctx)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	for failures := 0; ; failures++ {
		v, err := attempt[validity](polling, l.client, l.client.route(l.client.current.Load()), r)
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case l.Context().Err() != nil:
			return nil, ErrLost
		case err == nil:
			return l.grant(v), nil
		case errors.Is(err, ErrHeld):
			failures = 0
		case !temporary(err):
			return nil, err
		}
		pause(polling, failures)
	}
}

// Election chooses one leader, which publishes a value of type T, such as its address.
type Election[T any] struct{ resource }

// Leader is the current leader of an election.
type Leader[T any] struct {
	Token int64
	Value T
}

// NewElection returns the election with this name.
func NewElection[T any](c *Client, name string) Election[T] {
	return Election[T]{resource{client: c, path: "elections/" + segment(name)}}
}

// WithCodec returns a copy that uses "msgpack", "json" or "bytes" instead of the recorded codec.
func (e Election[T]) WithCodec(codec string) Election[T] {
	e.codec = codec
	return e
}

// SkipUndecodable returns a copy whose Watch skips a value that is not a T, instead
// of failing. The error is passed to report, unless that is nil.
func (e Election[T]) SkipUndecodable(report func(*DecodeError)) Election[T] {
	e.report = &report
	return e
}

// Campaign waits to become the leader, in the same way as Client.Lock. Release resigns.
func (e Election[T]) Campaign(ctx context.Context, value T, ttl time.Duration) (*Grant, error) {
	return e.client.acquire(ctx, e.request("POST", "/campaign", &value, nil), ttl, (*Lease).await)
}

// Proclaim changes the value that the leader publishes.
func (e Election[T]) Proclaim(ctx context.Context, term *Grant, value T) error {
	_, err := call[struct{}](ctx, e.client, request{method: "PUT", path: "grants/" + term.id + "/value", body: &value})
	return err
}

// Leader returns the leader, or nil if there is none.
func (e Election[T]) Leader(ctx context.Context) (*Leader[T], error) {
	state, err := call[Event[json.RawMessage]](ctx, e.client, e.get(""))
	if err != nil || state.Leader == nil {
		return nil, err
	}
	return decodeLeader[T](state.Leader, state.Leader.Token)
}

func decodeLeader[T any](raw *Leader[json.RawMessage], revision int64) (*Leader[T], error) {
	value, err := decode[T](raw.Value, "", revision)
	return &Leader[T]{raw.Token, value}, err
}

// Watch yields "resync", "elected", "proclaimed" and "vacant" events. Each sets Leader.
func (e Election[T]) Watch(ctx context.Context) Events[T] {
	return watch[T](ctx, e.resource, e.get("/events"), nil)
}
