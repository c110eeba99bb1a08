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

const silenceLimit = 40 * time.Second // gateways send a heartbeat every 15 s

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
// connection times out, or the gateway rejects it.
type Events[T any] iter.Seq2[Event[T], error]

type page[T any] struct {
	Event[T]
	Next string
}

type stream[T any] struct {
	client *Client
	request
	rest      func(cursor string) ([]Item[T], error) // lists a map's remaining pages
	connected bool
	failures  int
}

func watch[T any](ctx context.Context, c *Client, r request, rest func(string) ([]Item[T], error)) Events[T] {
	return func(yield func(Event[T], error) bool) {
		s := stream[T]{client: c, request: r, rest: rest}
		for started := time.Now(); ; s.failures++ {
			gateway := c.current.Load()
			err := s.read(ctx, gateway, yield)
			if err == nil {
				return
			}
			var e *Error
			retry := temporary(err) || errors.As(err, &e) && e.Status == http.StatusTooManyRequests
			if ctx.Err() != nil {
				err, retry = ctx.Err(), false
			}
			if !retry || !s.connected && time.Since(started) >= c.timeout {
				yield(Event[T]{}, err)
				return
			}
			c.current.CompareAndSwap(gateway, gateway+1)
			pause(ctx, s.failures)
		}
	}
}

// read yields the events of one connection. It returns nil when the caller stops iterating.
func (s *stream[T]) read(ctx context.Context, gateway uint32, yield func(Event[T], error) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watchdog := time.AfterFunc(s.client.timeout/2, cancel)
	defer watchdog.Stop()
	body, err := s.client.open(ctx, gateway, s.request)
	if err != nil {
		return err
	}
	defer body.Close()
	s.connected = true
	reader, fields := bufio.NewReader(body), map[string]string{}
	for {
		watchdog.Reset(silenceLimit)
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
			if err != nil || !yield(event, nil) {
				return err
			}
			s.header, s.failures = map[string]string{"Last-Event-ID": fields["id"]}, 0
			clear(fields)
		}
	}
}

func (s *stream[T]) decode(kind string, data []byte) (Event[T], error) {
	if kind == "problem" {
		problem := &Error{}
		json.Unmarshal(data, problem) // if it is malformed, status 0 causes a reconnection
		return Event[T]{}, problem
	}
	p := page[T]{Event: Event[T]{Kind: kind}}
	if err := json.Unmarshal(data, &p); err != nil {
		return p.Event, fmt.Errorf("folkmoot: cannot decode a %q event: %w", kind, err)
	}
	if p.Next == "" {
		return p.Event, nil
	}
	items, err := s.rest(p.Next)
	p.Items = append(p.Items, items...)
	return p.Event, err
}
