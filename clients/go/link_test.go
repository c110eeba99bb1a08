package folkmoot

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func serve(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	return server.URL
}

func TestRenewalsOverlapAndALossNamesTheLastError(t *testing.T) {
	t.Parallel()
	var renewals atomic.Int32
	c := connect(serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("Authorization") == "Bearer revoked":
			w.WriteHeader(http.StatusUnauthorized)
		case strings.HasSuffix(r.URL.Path, "/renew") && renewals.Add(1) <= 4:
			<-r.Context().Done()
		default:
			fmt.Fprint(w, `{"id": "x", "valid_for": 3}`)
		}
	}))
	held := must(c.WithLabel("derived").NewLease(ctx, ttl)).Context()
	equal(t, sleep(held, ttl), true)
	c.SetToken("revoked")
	<-held.Done()
	equal(t, strings.Contains(context.Cause(held).Error(), "401 Unauthorized (network, applied: no)"), true)
}

func TestSilentHTTP2ConnectionIsReplaced(t *testing.T) {
	t.Parallel()
	var first atomic.Value
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if first.CompareAndSwap(nil, r.RemoteAddr); first.Load() == r.RemoteAddr {
			<-r.Context().Done()
		}
		fmt.Fprintf(w, `{"value": %d}`, r.ProtoMajor)
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	c := must(New(Config{URLs: []string{server.URL}, HTTPClient: server.Client(), Timeout: 2 * ttl}))
	equal(t, must(NewCounter(c, "n").Get(ctx)), 2)

	_, err := NewCounter(connect(server.URL), "n").Add(ctx, 1)
	equal(t, strings.Contains(err.Error(), "certificate"), true)
	equal(t, errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrOutcomeUnknown), false)
}

// It is not parallel, because other tests close the shared pool's idle connections.
func TestBurstsReuseConnections(t *testing.T) {
	var peers sync.Map
	var opened atomic.Int32
	c := connect(serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if _, known := peers.LoadOrStore(r.RemoteAddr, true); !known {
			opened.Add(1)
		}
		time.Sleep(10 * time.Millisecond)
	}))
	for range 10 {
		var burst sync.WaitGroup
		for range 32 {
			burst.Add(1)
			go func() { defer burst.Done(); must(NewCounter(c, "n").Add(ctx, 1)) }()
		}
		burst.Wait()
	}
	equal(t, opened.Load() <= 64, true)
}

func TestTimeoutMovesStreams(t *testing.T) {
	_, name := setup(t)
	counter := NewCounter(connect(serve(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "event: stale\ndata: {}\n\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}), gateway), name)
	watching, cancel := context.WithTimeout(ctx, silenceLimit/2)
	defer cancel()
	for event, err := range counter.Watch(watching) {
		if must(event, err).Kind == "resync" {
			break
		}
		limited, cancel := context.WithTimeout(ctx, time.Second)
		_, err = counter.Get(limited)
		cancel()
		fails(t, err, context.DeadlineExceeded)
	}
}

func TestWatchLeavesAHungGateway(t *testing.T) {
	_, name := setup(t)
	counter := NewCounter(connect(serve(t, func(w http.ResponseWriter, r *http.Request) {
		_, preference, _ := strings.Cut(r.Header.Get("Prefer"), ", ")
		w.Header().Set("Preference-Applied", preference)
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}), gateway), name)
	watching, cancel := context.WithTimeout(ctx, silenceLimit/2)
	defer cancel()
	for event, err := range counter.Watch(watching) {
		equal(t, must(event, err).Kind, "resync")
		break
	}
}
