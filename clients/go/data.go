package folkmoot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"
)

type resource struct {
	client *Client
	path   string
	codec  string
	report *func(*DecodeError) // set by SkipUndecodable; a pointer keeps resources comparable

	// The settings of a new topic.
	age        string
	removeIdle bool
}

// skips reports an undecodable value, and returns true, if the reader wants to skip it.
func (r resource) skips(err error) bool {
	var e *DecodeError
	if r.report == nil || !errors.As(err, &e) {
		return false
	}
	if report := *r.report; report != nil {
		report(e)
	}
	return true
}

func (r resource) get(suffix string) request {
	return r.request("GET", suffix, nil, nil)
}

func (r resource) request(method, suffix string, body any, options []Option) request {
	req := request{method: method, path: r.path + suffix, body: body}
	if r.codec != "" {
		req = req.with("codec", r.codec)
	}
	if r.age != "" {
		req = req.with("age", r.age)
	}
	if r.removeIdle {
		req = req.with("remove_idle", "true")
	}
	for _, option := range options {
		req = req.with(option.name, option.value)
		req.invalid = errors.Join(req.invalid, option.invalid)
	}
	return req
}

type written struct {
	Revision, Value int64
	Deleted         bool
}

// Option modifies a write.
type Option struct {
	name, value string
	invalid     error
}

// Fence makes a write fail with ErrLost unless the grant is still held when it is applied.
// A nil grant, which a failed TryLock returns, is never held.
func Fence(grant *Grant) Option {
	if grant == nil {
		return Option{invalid: fmt.Errorf("%w: Fence was given a nil grant", ErrLost)}
	}
	return Option{name: "fence", value: grant.fence}
}

// ExpireAfter deletes a map key after ttl.
func ExpireAfter(ttl time.Duration) Option { return Option{name: "ttl", value: seconds(ttl)} }

// OwnedBy deletes a map key when the lease ends. With a nil lease, the write fails with ErrLost.
func OwnedBy(lease *Lease) Option {
	if lease == nil {
		return Option{invalid: fmt.Errorf("%w: OwnedBy was given a nil lease", ErrLost)}
	}
	return Option{name: "lease", value: lease.id}
}

// Map holds values of type T, encoded with encoding/json.
type Map[T any] struct{ resource }

// Item is a key and its value.
type Item[T any] struct {
	Key   string
	Value T
}

// NewMap returns the map with this name.
func NewMap[T any](c *Client, name string) Map[T] {
	return Map[T]{resource{client: c, path: "maps/" + segment(name)}}
}

// WithCodec returns a copy that uses "msgpack", "json" or "bytes" instead of the recorded codec.
func (m Map[T]) WithCodec(codec string) Map[T] {
	m.codec = codec
	return m
}

// SkipUndecodable returns a copy whose List and Watch skip a value that is not a T, instead
// of failing. The error is passed to report, unless that is nil.
func (m Map[T]) SkipUndecodable(report func(*DecodeError)) Map[T] {
	m.report = &report
	return m
}

// Get returns a key's value and version. For a missing key, it returns zeros and ErrNotFound.
func (m Map[T]) Get(ctx context.Context, key string) (value T, version int64, err error) {
	entry, err := call[struct {
		Value   json.RawMessage
		Version int64
	}](ctx, m.client, m.get("/keys/"+segment(key)))
	if err == nil {
		value, err = decode[T](entry.Value, key, entry.Version)
	}
	return value, entry.Version, err
}

// Set sets a key and returns its new version.
func (m Map[T]) Set(ctx context.Context, key string, value T, options ...Option) (int64, error) {
	w, err := call[written](ctx, m.client, m.request("PUT", "/keys/"+segment(key), &value, options))
	return w.Revision, err
}

// CompareAndSwap is like Set, but returns ErrConflict unless the key has this version.
// Version 0 means that the key must not exist.
func (m Map[T]) CompareAndSwap(ctx context.Context, key string, version int64, value T, options ...Option) (int64, error) {
	r := m.request("PUT", "/keys/"+segment(key), &value, options)
	r.header = map[string]string{"If-Match": fmt.Sprintf(`"%d"`, version)}
	if version == 0 {
		r.header = map[string]string{"If-None-Match": "*"}
	}
	w, err := call[written](ctx, m.client, r)
	return w.Revision, err
}

// Delete deletes a key and reports whether it existed.
func (m Map[T]) Delete(ctx context.Context, key string, options ...Option) (bool, error) {
	w, err := call[written](ctx, m.client, m.request("DELETE", "/keys/"+segment(key), nil, options))
	return w.Deleted, err
}

// List returns the items whose keys have this prefix, in order. It reads one page at a time.
func (m Map[T]) List(ctx context.Context, prefix string) ([]Item[T], error) {
	return m.list(ctx, prefix, "")
}

func (m Map[T]) list(ctx context.Context, prefix, cursor string) (items []Item[T], err error) {
	r := m.get("").with("prefix", prefix).with("limit", "1000")
	for {
		p, err := call[page](ctx, m.client, r.with("cursor", cursor))
		if err != nil {
			return nil, err
		}
		found, err := decodeItems[T](m.resource, p)
		if err != nil {
			return nil, err
		}
		if items, cursor = append(items, found...), p.Next; cursor == "" {
			return items, nil
		}
	}
}

func decodeItems[T any](source resource, p page) ([]Item[T], error) {
	items := make([]Item[T], 0, len(p.Items))
	for _, item := range p.Items {
		if value, err := decode[T](item.Value, item.Key, p.Revision); err == nil {
			items = append(items, Item[T]{item.Key, value})
		} else if !source.skips(err) {
			return nil, err
		}
	}
	return items, nil
}

// Watch yields "resync" with all Items that have this prefix, then "set" and "deleted" events.
func (m Map[T]) Watch(ctx context.Context, prefix string) Events[T] {
	rest := func(cursor string) ([]Item[T], error) { return m.list(ctx, prefix, cursor) }
	return watch(ctx, m.resource, m.get("/events").with("prefix", prefix), rest)
}

// Counter is a 64-bit integer that starts at 0.
type Counter struct{ resource }

// NewCounter returns the counter with this name.
func NewCounter(c *Client, name string) Counter {
	return Counter{resource{client: c, path: "counters/" + segment(name)}}
}

// Get returns the value.
func (c Counter) Get(ctx context.Context) (int64, error) {
	w, err := call[written](ctx, c.client, c.get(""))
	return w.Value, err
}

// Add adds to the counter and returns the new value.
func (c Counter) Add(ctx context.Context, by int64, options ...Option) (int64, error) {
	r := c.request("POST", "/add", nil, options).with("by", strconv.FormatInt(by, 10))
	w, err := call[written](ctx, c.client, r)
	return w.Value, err
}

// Set sets the value.
func (c Counter) Set(ctx context.Context, value int64, options ...Option) error {
	_, err := call[written](ctx, c.client, c.request("PUT", "", value, options))
	return err
}

// Watch yields "resync" and "set" events. Each sets Value.
func (c Counter) Watch(ctx context.Context) Events[int64] {
	return watch[int64](ctx, c.resource, c.get("/events"), nil)
}

// Topic delivers messages of type T to all subscribers.
type Topic[T any] struct{ resource }

// NewTopic returns the topic with this name.
func NewTopic[T any](c *Client, name string) Topic[T] {
	return Topic[T]{resource{client: c, path: "topics/" + segment(name)}}
}

// WithCodec returns a copy that uses "msgpack", "json" or "bytes" instead of the recorded codec.
func (t Topic[T]) WithCodec(codec string) Topic[T] {
	t.codec = codec
	return t
}

// WithAge returns a copy that creates the topic with this limit on the age of its messages.
// An existing topic keeps its settings.
func (t Topic[T]) WithAge(age time.Duration) Topic[T] {
	t.age = seconds(age)
	return t
}

// RemoveIdle returns a copy that creates a topic which is removed once it is empty and unused.
// It needs WithAge. An existing topic keeps its settings.
func (t Topic[T]) RemoveIdle() Topic[T] {
	t.removeIdle = true
	return t
}

// SkipUndecodable returns a copy whose subscriptions skip a value that is not a T, instead
// of failing. The error is passed to report, unless that is nil.
func (t Topic[T]) SkipUndecodable(report func(*DecodeError)) Topic[T] {
	t.report = &report
	return t
}

// Publish publishes a message and returns its revision.
func (t Topic[T]) Publish(ctx context.Context, value T, options ...Option) (int64, error) {
	w, err := call[written](ctx, t.client, t.request("POST", "/messages", &value, options))
	return w.Revision, err
}

// Subscribe yields "ready", then a "message" for each new message. "resync" marks lost messages.
func (t Topic[T]) Subscribe(ctx context.Context) Events[T] {
	return watch[T](ctx, t.resource, t.get("/events"), nil)
}

// SubscribeSince starts with the retained messages after a revision, instead of "ready".
func (t Topic[T]) SubscribeSince(ctx context.Context, revision int64) Events[T] {
	return watch[T](ctx, t.resource, t.get("/events").with("since", strconv.FormatInt(revision, 10)), nil)
}
