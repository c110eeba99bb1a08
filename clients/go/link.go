package folkmoot

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	idleConnections = 256
	minSilence      = 250 * time.Millisecond // a shorter timeout says nothing about a connection
)

// address is one of Config.URLs. Several gateways may be behind it.
type address struct {
	url  string
	link atomic.Pointer[link]
}

// link is a pool of connections to an address. Its streams reconnect when ctx ends.
type link struct {
	http   http.Client
	ctx    context.Context
	cancel context.CancelFunc
}

func newLink(client http.Client) *link {
	ctx, cancel := context.WithCancel(context.Background())
	return &link{client, ctx, cancel}
}

// route is the path of one attempt.
type route struct {
	turn    uint32 // a value of Client.current
	address *address
	link    *link
}

func (c *Client) route(turn uint32) route {
	a := c.addresses[turn%uint32(len(c.addresses))]
	return route{turn, a, a.link.Load()}
}

// leave sends later requests to the next address.
func (c *Client) leave(via route) { c.current.CompareAndSwap(via.turn, via.turn+1) }

// abandon leaves a route, moves its streams and stops reusing its connections. It does not close
// busy ones, because an HTTP/2 connection may also carry writes that will succeed.
func (c *Client) abandon(via route) {
	c.leave(via)
	client := via.link.http
	if transport, ok := client.Transport.(*http.Transport); ok {
		client.Transport = cloneTransport(transport)
	}
	if via.address.link.CompareAndSwap(via.link, newLink(client)) {
		via.link.cancel()
		go via.link.http.CloseIdleConnections()
	}
}

func cloneTransport(original *http.Transport) *http.Transport {
	t := original.Clone()
	t.IdleConnTimeout = cmp.Or(t.IdleConnTimeout, 90*time.Second)
	if t.TLSClientConfig != nil && slices.Contains(t.TLSClientConfig.NextProtos, "h2") {
		t.ForceAttemptHTTP2 = true // otherwise the clone would offer HTTP/2 without speaking it
	}
	return t
}

// pools maps http.DefaultTransport to a copy with a larger pool, which all new clients share.
var pools sync.Map

func httpClient(configured *http.Client) http.Client {
	client := *cmp.Or(configured, http.DefaultClient)
	// Following a redirect could turn a write into a GET that succeeds.
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	if standard, ok := http.DefaultTransport.(*http.Transport); ok && client.Transport == nil {
		t := cloneTransport(standard)
		t.MaxIdleConns, t.MaxIdleConnsPerHost = 0, max(t.MaxIdleConnsPerHost, idleConnections)
		pool, _ := pools.LoadOrStore(standard, t)
		client.Transport = pool.(*http.Transport)
	}
	return client
}
