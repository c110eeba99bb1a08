package folkmoot

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"strings"
	"time"
)

const (
	heartbeatPreference = "heartbeat=2"    // asks for a heartbeat every 2 s
	idleLimit           = 6 * time.Second  // if the gateway has agreed to that
	silenceLimit        = 40 * time.Second // otherwise, it sends one every 15 s
)

// Event is a change. Kind determines which other fields are set.
type Event[T any] struct {
	Kind     string
	Revision int64
	Key      string
	Value    T
	Items    []Item[T]
	Leader   *Leader[T]
}

// Events is a stream that resumes on any gateway. If it missed changes, it yields "resync":
// replace your state with that event's. It ends with an error if the context ends, the first
// connection times out, the gateway rejects it, or a value is not a T (see DecodeError).
type Events[T any] iter.Seq2[Event[T], error]

type page struct {
	Event[json.RawMessage]
	Next string
}

type stream[T any] struct {
	source resource
	request
	rest      func(cursor string) ([]Item[T], error) // lists a map's remaining pages
	connected bool
	failures  int
}

func watch[T any](ctx context.Context, source resource, r request, rest func(string) ([]Item[T], error)) Events[T] {
	return func(yield func(Event[T], error) bool) {
		c, s := source.client, stream[T]{source: source, request: r, rest: rest}
		var untrusted certificateErrors
		for started := time.Now(); ; s.failures++ {
			via := c.route(c.current.Load())
			err := s.read(ctx, via, yield)
			if err == nil {
				return
			}
			var e *Error
			retry := temporary(err) || errors.As(err, &e) && e.Status == http.StatusTooManyRequests
			if ctx.Err() != nil {
				err, retry = ctx.Err(), false
			}
			if !retry || !s.connected && (time.Since(started) >= c.timeout || untrusted.persist(c, err)) {
				yield(Event[T]{}, err)
				return
			}
			c.leave(via)
			pause(ctx, s.failures)
		}
	}
}

// read yields the events of one connection. It returns nil when the caller stops iterating.
func (s *stream[T]) read(ctx context.Context, via route, yield func(Event[T], error) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(via.link.ctx, cancel)()
	c := s.source.client
	watchdog := time.AfterFunc(c.timeout/2, func() { c.abandon(via) })
	defer watchdog.Stop()
	response, err := c.open(ctx, via, s.request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	s.connected = true
	limit := silenceLimit
	if response.Header.Get("Preference-Applied") == heartbeatPreference {
		limit = idleLimit
	}
	reader, fields := bufio.NewReader(response.Body), map[string]string{}
	for {
		watchdog.Reset(limit)
		if _, err := reader.Peek(1); err != nil {
			return s.failure(err, true)
		}
		watchdog.Reset(silenceLimit) // a long line takes time on a slow connection
		line, err := reader.ReadString('\n')
		watchdog.Stop()
		if err != nil {
			return s.failure(err, true)
		}
		if line = strings.TrimRight(line, "\r\n"); line != "" {
			name, value, _ := strings.Cut(line, ": ")
			fields[name] = value
		} else if fields["data"] != "" {
			event, err := s.decode(fields["event"], []byte(fields["data"]))
			if !s.source.skips(err) && (err != nil || !yield(event, nil)) {
				return err
			}
			s.header, s.failures = map[string]string{"Last-Event-ID": fields["id"]}, 0
			clear(fields)
		}
	}
}

func (s *stream[T]) decode(kind string, data []byte) (event Event[T], err error) {
	if kind == "problem" {
		problem := &Error{}
		json.Unmarshal(data, problem) // if it is malformed, status 0 causes a reconnection
		return Event[T]{}, problem
	}
	var p page
	if err := json.Unmarshal(data, &p); err != nil {
		return event, fmt.Errorf("folkmoot: cannot decode a %q event: %w", kind, err)
	}
	event = Event[T]{Kind: kind, Revision: p.Revision, Key: p.Key}
	switch {
	case p.Leader != nil:
		event.Leader, err = decodeLeader[T](p.Leader, p.Revision)
	case p.Items != nil:
		event.Items, err = decodeItems[T](s.source, p)
	default:
		event.Value, err = decode[T](p.Value, p.Key, p.Revision)
	}
	if err != nil || p.Next == "" {
		return event, err
	}
	items, err := s.rest(p.Next)
	event.Items = append(event.Items, items...)
	return event, err
}
