package folkmoot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

const ttl = 3 * time.Second

var gateway, ctx = os.Getenv("FOLKMOOT_GATEWAY"), context.Background()

// setup returns a client of the gateway and an unused name.
func setup(t *testing.T) (*Client, string) {
	if gateway == "" {
		t.Skip("set FOLKMOOT_GATEWAY to a gateway's URL")
	}
	t.Parallel()
	return connect(gateway), fmt.Sprintf("go/%s, %d", t.Name(), time.Now().UnixNano())
}

func connect(urls ...string) *Client { return must(New(Config{URLs: urls})) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func fails(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
}

// proxy forwards to the gateway. Its mode is "", "hang", or a path suffix whose responses it drops.
func proxy(t *testing.T) (*httptest.Server, *atomic.Value) {
	mode, forward := &atomic.Value{}, httputil.NewSingleHostReverseProxy(must(url.Parse(gateway)))
	mode.Store("")
	forward.ErrorLog = log.New(io.Discard, "", 0)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch mode := mode.Load().(string); {
		case mode == "hang":
			<-r.Context().Done()
		case mode != "" && strings.HasSuffix(r.URL.Path, mode):
			forward.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		default:
			forward.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	return server, mode
}

func TestCallersOfOneClientExcludeEachOther(t *testing.T) {
	c, name := setup(t)
	waiting, cancel := context.WithCancel(ctx)
	first := must(c.Lock(waiting, name, ttl))
	cancel()
	limited, cancel := context.WithTimeout(ctx, ttl+time.Second)
	defer cancel()
	_, err := c.Lock(limited, name, time.Minute)
	fails(t, err, context.DeadlineExceeded)
	equal(t, first.Context().Err(), nil)
	equal(t, first.Release(), nil)
	fails(t, first.Context().Err(), context.Canceled)

	limited, cancel = context.WithTimeout(ctx, ttl) // too short if the waiter is still queued
	defer cancel()
	second := must(c.Lock(limited, name, ttl))
	defer second.Release()
	equal(t, second.Token > first.Token, true)
	_, err = NewCounter(c, name+"n").Add(ctx, 1, Fence(first))
	fails(t, err, ErrLost)
}

func TestWriteWithANilGrantOrLeaseIsNotSent(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("sent %s", r.URL)
	}))
	defer server.Close()
	c := connect(server.URL)
	m, counter := NewMap[int](c, "m"), NewCounter(c, "n")
	lost := func(_ any, err error) { t.Helper(); fails(t, err, ErrLost) }
	for _, option := range []Option{Fence(nil), OwnedBy(nil)} {
		lost(m.Set(ctx, "k", 1, option, ExpireAfter(ttl)))
		lost(m.CompareAndSwap(ctx, "k", 0, 1, option))
		lost(m.Delete(ctx, "k", option))
		lost(counter.Add(ctx, 1, option))
		lost(nil, counter.Set(ctx, 1, option))
		lost(NewTopic[int](c, "t").Publish(ctx, 1, option))
	}
}

func TestTryLockLabelAndPrinting(t *testing.T) {
	c, name := setup(t)
	lock := must(c.WithLabel("report").TryLock(ctx, name, time.Minute))
	defer lock.Release()
	_, err := c.TryLock(ctx, name, time.Minute)
	fails(t, err, ErrHeld)
	state := must(call[struct {
		Holder  struct{ Label string }
		Waiting int
	}](ctx, c, request{method: "GET", path: "locks/" + segment(name)}))
	equal(t, fmt.Sprint(state), "{{report} 0}")
	printed := fmt.Sprintf("%v %+v %#v %+v", lock, *lock, lock, lock.Lease)
	equal(t, strings.Contains(printed, lock.id) || strings.Contains(printed, lock.Lease.id), false)
}

func TestHolderStopsBeforeItsSuccessorStarts(t *testing.T) {
	c, name := setup(t)
	server, mode := proxy(t)
	first := must(connect(server.URL).Lock(ctx, name, ttl))
	done := first.Context().Done()
	mode.Store("hang")
	defer must(c.Lock(ctx, name, ttl)).Release()
	select {
	case <-done:
		fails(t, context.Cause(first.Context()), ErrLost)
	default:
		t.Fatal("two holders")
	}
}

func TestContextDoesNotWaitForTheTimer(t *testing.T) {
	c, _ := setup(t)
	lease := must(c.NewLease(ctx, time.Minute))
	defer lease.Release()
	held := lease.Context()
	lease.mu.Lock()
	lease.deadline = time.Now() // as after a pause
	lease.mu.Unlock()
	fails(t, held.Err(), context.Canceled)
}

func TestRenewalLeavesAGatewayThatHangs(t *testing.T) {
	c, name := setup(t)
	server, mode := proxy(t)
	lock := must(connect(server.URL, gateway).Lock(ctx, name, ttl))
	defer lock.Release()
	mode.Store("hang")
	equal(t, sleep(lock.Context(), ttl+time.Second), true)
	_, err := NewCounter(c, name+"n").Add(ctx, 1, Fence(lock))
	equal(t, err, nil)
}

func TestRevokedGrantIsLostAtTheNextRenewal(t *testing.T) {
	c, name := setup(t)
	lock := must(c.Lock(ctx, name, ttl))
	must(call[struct{}](ctx, c, request{method: "DELETE", path: "grants/" + lock.id}))
	equal(t, sleep(lock.Context(), ttl), false)
	var problem *Error
	equal(t, errors.As(context.Cause(lock.Context()), &problem), true)
	equal(t, problem.Code, "grant_lost")
}

func TestARepeatedRequestIsAppliedOnce(t *testing.T) {
	c, name := setup(t)
	server, mode := proxy(t)
	mode.Store("/add")
	equal(t, must(NewCounter(connect(server.URL, gateway), name).Add(ctx, 1)), 1)
	unanswered := must(New(Config{URLs: []string{server.URL}, Timeout: 3 * time.Second}))
	_, err := NewCounter(unanswered, name+"u").Add(ctx, 1)
	fails(t, err, ErrOutcomeUnknown)
	equal(t, must(NewCounter(c, name+"u").Get(ctx)), 1)
	equal(t, must(NewCounter(c, name).Get(ctx)), 1)

	mode.Store("/acquire")
	equal(t, must(connect(server.URL, gateway).Lock(ctx, name+"l", time.Hour)).Release(), nil)

	server.Close()
	equal(t, must(NewCounter(connect(server.URL, gateway), name).Add(ctx, 1<<60)), 1<<60+1)
	down := must(New(Config{URLs: []string{server.URL}, Timeout: 100 * time.Millisecond}))
	_, err = NewCounter(down, name).Add(ctx, 1)
	fails(t, err, context.DeadlineExceeded)
	equal(t, errors.Is(err, ErrOutcomeUnknown), false)
	for _, err = range NewCounter(down, name).Watch(ctx) {
		equal(t, temporary(err), true)
	}
}

func TestMap(t *testing.T) {
	c, name := setup(t)
	m, lease := NewMap[int64](c, name), must(c.NewLease(ctx, time.Minute))
	for _, key := range []string{"", ".", "..", ",", ",.", "a/b c?%+é", "events"} {
		_, _, err := m.Get(ctx, key)
		fails(t, err, ErrNotFound)
		old := must(m.CompareAndSwap(ctx, key, 0, 1))
		current := must(m.CompareAndSwap(ctx, key, old, 1<<62+1, OwnedBy(lease)))
		for _, stale := range []int64{0, old} {
			_, err = m.CompareAndSwap(ctx, key, stale, 3)
			fails(t, err, ErrConflict)
		}
		value, version, _ := m.Get(ctx, key)
		equal(t, [2]int64{value, version}, [2]int64{1<<62 + 1, current})
	}
	equal(t, must(m.List(ctx, "a/"))[0].Key, "a/b c?%+é")
	equal(t, must(m.Delete(ctx, "")), true)
	equal(t, lease.Release(), nil)
	equal(t, len(must(m.List(ctx, ""))), 0)
}

func TestResyncHasEveryPage(t *testing.T) {
	c, name := setup(t)
	m := NewMap[string](c, name)
	for batch := range 11 {
		var writes []map[string]string
		for n := range 100 {
			writes = append(writes, map[string]string{"op": "map.set", "name": name, "key": fmt.Sprint(batch, n), "value": ""})
		}
		must(call[struct{}](ctx, c, request{method: "POST", path: "transactions", body: writes}))
	}
	for event, err := range m.Watch(ctx, "") {
		if must(event, err).Kind == "set" {
			equal(t, event.Key+event.Value, "kv")
			break
		}
		equal(t, len(event.Items), 1100)
		must(m.Set(ctx, "k", "v"))
	}
}

func TestSubscriptionResumesOnAnotherGateway(t *testing.T) {
	c, name := setup(t)
	server, _ := proxy(t)
	topic, seen := NewTopic[int](c, name), ""
	for event, err := range NewTopic[int](connect(server.URL, gateway), name).Subscribe(ctx) {
		if seen += fmt.Sprint(must(event, err).Kind, event.Value, " "); event.Value == 3 {
			break
		}
		server.CloseClientConnections()
		must(topic.Publish(ctx, event.Value+1))
	}
	equal(t, seen, "ready0 message1 message2 message3 ")
}

func TestTopicSettingsReachTheGateway(t *testing.T) {
	_, name := setup(t)
	forward, queries := httputil.NewSingleHostReverseProxy(must(url.Parse(gateway))), make(chan string, 100)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/topics/") {
			queries <- r.URL.Query().Get("age") + " " + r.URL.Query().Get("remove_idle")
		}
		forward.ServeHTTP(w, r)
	}))
	defer server.Close()
	topic := NewTopic[int](connect(server.URL), name).RemoveIdle()
	aging := topic.WithAge(90500 * time.Millisecond)
	must(aging.Publish(ctx, 1))
	for event, err := range aging.SubscribeSince(ctx, 0) {
		equal(t, must(event, err).Value, 1)
		break
	}
	equal(t, <-queries+", "+<-queries, "90.5 true, 90.5 true")
	for _, invalid := range []Topic[int]{topic, topic.WithAge(0)} {
		_, err := invalid.Publish(ctx, 1)
		equal(t, strings.Contains(fmt.Sprint(err), "age"), true)
	}
}

func TestElection(t *testing.T) {
	c, name := setup(t)
	election, seen := NewElection[string](c, name), ""
	var term *Grant
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	for event, err := range election.Watch(watching) {
		switch seen += event.Kind + " "; event.Kind {
		case "resync":
			term = must(election.Campaign(ctx, "a", ttl))
		case "elected":
			equal(t, *event.Leader, Leader[string]{term.Token, "a"})
			equal(t, election.Proclaim(ctx, term, "b"), nil)
		case "proclaimed":
			equal(t, must(election.Leader(ctx)).Value, "b")
			term.Release()
		case "vacant":
			cancel()
		default:
			fails(t, err, context.Canceled)
		}
	}
	equal(t, seen, "resync elected proclaimed vacant  ")
}

func TestTokenIsSentAndRedirectsAreNotFollowed(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == "POST" && r.Header.Get("Authorization") == "Bearer secret" {
			http.Redirect(w, r, "/", http.StatusFound)
		}
	}))
	defer server.Close()
	_, err := NewCounter(must(New(Config{URLs: []string{server.URL}, Token: "secret\n"})), "n").Add(ctx, 1)
	var problem *Error
	equal(t, errors.As(err, &problem) && problem.Status == http.StatusFound, true)
}

func TestBadInputFailsAtOnce(t *testing.T) {
	c, name := setup(t)
	_, err := New(Config{URLs: []string{"folkmoot://127.0.0.1:7400"}})
	equal(t, err != nil, true)
	var problem *Error
	_, err = c.Lock(ctx, name, 10) // nanoseconds
	equal(t, errors.As(err, &problem) && problem.Code == "usage", true)
	_, _, err = NewMap[int](connect(gateway+"/v1"), name).Get(ctx, "k")
	equal(t, errors.As(err, &problem) && problem.Code == "unknown_route", true)
}

func TestARefusedRetryLeavesTheOutcomeUnknown(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 1 {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(403)
		io.WriteString(w, `{"status": 403, "code": "permission_denied", "applied": "no"}`)
	}))
	defer server.Close()
	_, err := connect(server.URL).NewLease(ctx, ttl)
	fails(t, err, ErrOutcomeUnknown)
	equal(t, requests.Load(), 2)
}
