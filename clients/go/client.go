// Package folkmoot is a client for the Folkmoot HTTP gateway. It provides locks, elections,
// leases, maps, counters and topics, and fails over between gateways.
//
// All types are safe for concurrent use.
package folkmoot

import (
	"bytes"
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// Test for these errors with errors.Is.
var (
	ErrNotFound       = errors.New("folkmoot: not found")
	ErrConflict       = errors.New("folkmoot: the version has changed")
	ErrHeld           = errors.New("folkmoot: the lock is held")
	ErrLost           = errors.New("folkmoot: the lease or grant is lost")
	ErrOutcomeUnknown = errors.New("folkmoot: the write may have been applied")
)

// Error is a failed request.
type Error struct {
	Status  int    // the HTTP status, or 0 if there was no response
	Code    string // the gateway's stable code, such as "fenced"
	Detail  string
	Applied string // "no", "yes" or "unknown"
	cause   error
}

func (e *Error) Error() string {
	return fmt.Sprintf("folkmoot: %s (%s, applied: %s)", e.Detail, e.Code, e.Applied)
}

// Unwrap returns the network error, if any.
func (e *Error) Unwrap() error { return e.cause }

// Is matches the errors of this package.
func (e *Error) Is(target error) bool {
	return target == ErrNotFound && e.Code == "not_found" ||
		target == ErrConflict && e.Code == "condition_failed" ||
		target == ErrHeld && e.Code == "not_granted" ||
		target == ErrLost && (e.Status == http.StatusGone || e.Code == "fenced") ||
		target == ErrOutcomeUnknown && e.Applied == "unknown"
}

// temporary reports whether another gateway, or a later attempt, could succeed.
func temporary(err error) bool {
	var e *Error
	return errors.As(err, &e) &&
		(e.Status == 0 || e.Status >= 500 && e.Status != http.StatusNotImplemented)
}

// Config configures a Client. Only URLs is required.
type Config struct {
	URLs       []string      // such as "http://127.0.0.1:7480"
	Token      string        // an access token, for a cluster with TLS
	HTTPClient *http.Client  // for a private CA; leave its Timeout unset, or it ends watches
	Timeout    time.Duration // for a request and its retries, 30 s by default; one attempt gets half
}

// Client sends requests to one gateway until that fails, and then to the next.
type Client struct {
	*gateways
	timeout time.Duration
	label   string
}

// gateways is the state that a Client shares with those that WithLabel derives from it.
type gateways struct {
	addresses []*address
	token     atomic.Pointer[string]
	current   atomic.Uint32
}

// New returns a client. It does not connect.
func New(config Config) (*Client, error) {
	if len(config.URLs) == 0 || config.Timeout < 0 {
		return nil, errors.New("folkmoot: Config needs at least one URL, and no negative Timeout")
	}
	c := &Client{gateways: &gateways{}, timeout: cmp.Or(config.Timeout, 30*time.Second)}
	c.SetToken(config.Token)
	client := httpClient(config.HTTPClient)
	for _, text := range config.URLs {
		u, err := url.Parse(text)
		if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return nil, fmt.Errorf("folkmoot: %q is not a gateway URL like http://127.0.0.1:7480", text)
		}
		a := &address{url: strings.TrimRight(text, "/") + "/v1/"}
		a.link.Store(newLink(client))
		c.addresses = append(c.addresses, a)
	}
	return c, nil
}

// SetToken replaces the access token. Held locks stay valid if the new token has the same identity.
func (c *Client) SetToken(token string) {
	token = strings.TrimSpace(token)
	c.token.Store(&token)
}

// WithLabel returns a client whose locks and leases show this label to operators. It shares the
// connections and the token of c.
func (c *Client) WithLabel(label string) *Client { return &Client{c.gateways, c.timeout, label} }

type request struct {
	method, path  string
	query, header map[string]string
	body          any
	key           string        // the Idempotency-Key, which all attempts share
	repeatable    bool          // safe to send again if the outcome is unknown, as every GET is; other writes get a key
	timeout       time.Duration // of one attempt
	invalid       error         // why the request must not be sent
}

// keyRetry is how long a write is retried. The cluster keeps its key for 120 s, and clocks may
// differ in rate.
const keyRetry = 100 * time.Second

// call sends a request until it succeeds, is refused or runs out of time, and decodes the response.
func call[T any](ctx context.Context, c *Client, r request) (T, error) {
	result, _, err := timedCall[T](ctx, c, r)
	return result, err
}

// timedCall is like call, and also returns when the last attempt was sent.
func timedCall[T any](ctx context.Context, c *Client, r request) (T, time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	if r.method != http.MethodGet && !r.repeatable {
		var key [16]byte
		if _, err := cryptorand.Read(key[:]); err != nil {
			return *new(T), time.Time{}, err
		}
		r.key, r.timeout = fmt.Sprintf(`"%x"`, key), min(c.timeout, keyRetry)/2
	}
	var untrusted certificateErrors
	unanswered := false
	for failures := 0; ; failures++ {
		sent := time.Now()
		result, err := attempt[T](ctx, c, c.route(c.current.Load()), r)
		var e *Error
		if !errors.As(err, &e) {
			return result, sent, err
		}
		if r.key != "" && !unanswered && e.Applied == "unknown" {
			var stop context.CancelFunc
			ctx, stop = context.WithDeadline(ctx, sent.Add(keyRetry))
			defer stop()
		}
		// A refusal says nothing about an earlier attempt, unless it shows that nothing is held.
		unanswered = unanswered || e.Applied == "unknown"
		settled := r.key == "" && (errors.Is(e, ErrHeld) || errors.Is(e, ErrLost))
		if unanswered && e.Applied == "no" && !settled {
			e.Applied = "unknown"
		}
		if !temporary(e) || untrusted.persist(c, err) {
			return result, sent, err
		}
		if !pause(ctx, failures) {
			return result, sent, fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// certificateErrors counts consecutive attempts that met an untrusted certificate.
type certificateErrors int

// persist records an error, and reports whether each address has had several chances.
func (n *certificateErrors) persist(c *Client, err error) bool {
	if *n++; !errors.As(err, new(*tls.CertificateVerificationError)) {
		*n = 0
	}
	return int(*n) >= 4*len(c.addresses)
}

// attempt sends a request once. After a temporary error, the client moves to the next gateway.
func attempt[T any](ctx context.Context, c *Client, via route, r request) (result T, err error) {
	sent := time.Now()
	limited, cancel := context.WithTimeout(ctx, cmp.Or(r.timeout, c.timeout/2))
	defer cancel()
	defer func() {
		var e *Error
		switch {
		case !temporary(err) || errors.Is(ctx.Err(), context.Canceled):
		case limited.Err() != nil && time.Since(sent) >= minSilence, errors.As(err, &e) && e.Code == "timeout":
			c.abandon(via)
		default:
			c.leave(via)
		}
	}()
	response, err := c.open(limited, via, r)
	if err != nil {
		return result, err
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	if err != nil {
		return result, r.failure(err, true)
	}
	if len(data) > 0 {
		if err := json.Unmarshal(data, &result); err != nil {
			return result, fmt.Errorf("folkmoot: cannot decode the response: %w", err)
		}
	}
	return result, nil
}

// open returns a successful response.
func (c *Client) open(ctx context.Context, via route, r request) (*http.Response, error) {
	if r.invalid != nil {
		return nil, r.invalid
	}
	var body []byte
	if r.body != nil {
		var err error
		if body, err = encode(r.body); err != nil {
			return nil, fmt.Errorf("folkmoot: cannot encode the value: %w", err)
		}
	}
	query := url.Values{"numbers": {"plain"}}
	for name, value := range r.query {
		query.Set(name, value)
	}
	// A request that fails before it has had a connection was not sent. The transport may ask for
	// a second one, because it resends a request that has a key.
	var asked, connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { asked.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	target := via.address.url + r.path + "?" + query.Encode()
	req, err := http.NewRequestWithContext(ctx, r.method, target, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, r.failure(err, false)
	}
	for name, value := range r.header {
		req.Header.Set(name, value)
	}
	if r.key != "" {
		req.Header.Set("Idempotency-Key", r.key)
	}
	req.Header.Set("Prefer", "fail-fast, "+heartbeatPreference)
	if token := *c.token.Load(); token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := via.link.http.Do(req)
	if err != nil {
		return nil, r.failure(errors.Unwrap(err), connected.Load() || !asked.Load()) // without the URL's secret ID
	}
	if response.StatusCode/100 == 2 {
		return response, nil
	}
	defer response.Body.Close()
	var problem Error
	if json.NewDecoder(response.Body).Decode(&problem) != nil || problem.Applied == "" { // a proxy's
		// Some proxies report a timeout or a cancellation after forwarding as 408 or 499.
		refused := response.StatusCode/100 == 4 && response.StatusCode != 408 && response.StatusCode != 499
		problem = *r.failure(errors.New("HTTP "+response.Status), !refused)
		problem.Status = response.StatusCode
	}
	return nil, &problem
}

func (r request) failure(cause error, sent bool) *Error {
	e := &Error{Code: "network", Detail: cause.Error(), Applied: "no", cause: cause}
	if sent && r.method != http.MethodGet {
		e.Applied = "unknown"
	}
	return e
}

func (r request) with(name, value string) request {
	query := map[string]string{name: value}
	maps.Copy(query, r.query)
	r.query = query
	return r
}

// pause backs off. It returns false if ctx ends first.
func pause(ctx context.Context, failures int) bool { return sleep(ctx, backoff(failures)) }

func backoff(failures int) time.Duration {
	limit := 10 * time.Millisecond << min(failures, 5)
	return limit/2 + rand.N(limit/2)
}

func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// segment encodes a name or key. URL parsers would remove "", "." and "..".
func segment(name string) string {
	if name == "" || name == "." || name == ".." {
		return "," + name
	}
	return url.PathEscape(name)
}

func seconds(d time.Duration) string { return strconv.FormatFloat(d.Seconds(), 'f', -1, 64) }
