package folkmoot

import (
	"context"
	"errors"
	"fmt"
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
}

// NewLease creates a lease that ends ttl after its last renewal. ctx limits only the creation.
func (c *Client) NewLease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	create := request{method: "POST", path: "leases", timeout: min(max(ttl/2, time.Second), c.timeout/2)}
	limited, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	for failures := 0; ; failures++ {
		sent := time.Now()
		v, err := attempt[validity](limited, c, create.with("ttl", seconds(ttl)))
		if err == nil {
			l := &Lease{client: c, id: v.ID, ttl: ttl, renewal: "leases/" + v.ID + "/renew"}
			l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
			l.extend(sent, v)
			go l.renew(sent, v)
			return l, nil
		}
		if !temporary(err) {
			return nil, err
		}
		if !pause(limited, failures) {
			return nil, fmt.Errorf("%w: %w", context.Cause(limited), err)
		}
	}
}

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
	l.mu.Unlock()
	if expired {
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

func (l *Lease) renew(sent time.Time, v validity) {
	// An attempt is short, so that there is time for another gateway if one hangs.
	ctx, timeout := l.Context(), min(l.ttl/4, l.client.timeout/2)
	for failures := 0; sleep(ctx, time.Until(sent.Add(duration(v.Waited+v.ValidFor/3)))); {
		l.mu.Lock()
		r := request{method: "POST", path: l.renewal, timeout: timeout}
		l.mu.Unlock()
		now := time.Now()
		switch renewed, err := attempt[validity](ctx, l.client, r); {
		case err == nil:
			sent, v, failures = now, renewed, 0
			l.extend(sent, v)
		case errors.Is(err, ErrLost):
			l.cancel(err)
		default:
			pause(ctx, failures)
			failures++
		}
	}
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

// Grant is a held lock or a leadership term. Each has a lease of its own.
type Grant struct {
	*Lease
	Token     int64 // the fencing token, for external systems
	id, fence string
}

// Lock waits for a lock until ctx ends, and holds it until Release is called. If this process
// dies, the lock is freed after ttl. Locks are not reentrant.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration) (*Grant, error) {
	return c.acquire(ctx, request{path: "locks/" + segment(name) + "/acquire"}, ttl)
}

func (c *Client) acquire(ctx context.Context, r request, ttl time.Duration) (*Grant, error) {
	r.method, r.timeout = "POST", pollTimeout
	r = r.with("keep_place", "true").with("wait", seconds(pollWait))
	for {
		lease, err := c.NewLease(ctx, ttl)
		if err != nil {
			return nil, err
		}
		grant, err := lease.await(ctx, r.with("lease", lease.id))
		if err == nil {
			return grant, nil
		}
		lease.release(giveUpLimit)
		if !errors.Is(err, ErrLost) {
			return nil, err
		}
	}
}

// await polls for a grant. Repeating the request with the same lease continues the same wait.
func (l *Lease) await(ctx context.Context, r request) (*Grant, error) {
	polling, cancel := context.WithCancel(l.ctx)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	for failures := 0; ; failures++ {
		v, err := attempt[validity](polling, l.client, r)
		var e *Error
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case l.Context().Err() != nil:
			return nil, ErrLost
		case err == nil:
			l.mu.Lock()
			l.renewal = "grants/" + v.ID + "/renew" // also notices a grant that was broken
			l.mu.Unlock()
			return &Grant{Lease: l, Token: v.Token, id: v.ID, fence: v.Fence}, nil
		case errors.As(err, &e) && e.Code == "not_granted":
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
	return Election[T]{resource{c, "elections/" + segment(name)}}
}

// Campaign waits to become the leader, in the same way as Client.Lock. Release resigns.
func (e Election[T]) Campaign(ctx context.Context, value T, ttl time.Duration) (*Grant, error) {
	return e.client.acquire(ctx, request{path: e.path + "/campaign", body: &value}, ttl)
}

// Proclaim changes the value that the leader publishes.
func (e Election[T]) Proclaim(ctx context.Context, term *Grant, value T) error {
	_, err := call[struct{}](ctx, e.client, request{method: "PUT", path: "grants/" + term.id + "/value", body: &value})
	return err
}

// Leader returns the leader, or nil if there is none.
func (e Election[T]) Leader(ctx context.Context) (*Leader[T], error) {
	state, err := call[Event[T]](ctx, e.client, e.get(""))
	return state.Leader, err
}

// Watch yields "resync", "elected", "proclaimed" and "vacant" events. Each sets Leader.
func (e Election[T]) Watch(ctx context.Context) Events[T] {
	return watch[T](ctx, e.client, e.get("/events"), nil)
}
