// The etcd side of benchmarks/network. It follows the protocol of benchmarks/network/worker.py.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const leaseSeconds = 5

// tlsConfig loads a client certificate. It returns nil, for plaintext, if directory is empty.
func tlsConfig(directory string) *tls.Config {
	if directory == "" {
		return nil
	}
	certificate, err := tls.LoadX509KeyPair(directory+"/tls.crt", directory+"/tls.key")
	check(err)
	authority, err := os.ReadFile(directory + "/ca.crt")
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	return &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: roots}
}

func connectTLS(endpoints, directory string) *etcd.Client {
	client, err := etcd.New(etcd.Config{
		Endpoints: strings.Split(endpoints, ","),
		TLS:       tlsConfig(directory),
		Logger:    zap.NewNop(),
		// By default, the client never probes a connection. gRPC allows no shorter interval.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: time.Second,
	})
	check(err)
	return client
}

// writeGaps measures the time between successful writes.
type writeGaps struct {
	sync.Mutex
	latest  time.Time
	longest time.Duration
}

func (gaps *writeGaps) write(client *etcd.Client) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		if _, err := client.Put(ctx, "key", "value"); err == nil {
			gaps.Lock()
			gaps.longest, gaps.latest = max(gaps.longest, time.Since(gaps.latest)), time.Now()
			gaps.Unlock()
		}
		cancel()
		time.Sleep(50 * time.Millisecond)
	}
}

func runClientHost(endpoints, directory string, holders int, name string) {
	gaps := writeGaps{latest: time.Now()}
	go gaps.write(connectTLS(endpoints, directory))
	var lost atomic.Int64
	var joined sync.WaitGroup
	joined.Add(holders)
	for number := range holders {
		go func() {
			time.Sleep(rand.N(leaseSeconds * time.Second / 3))
			lock := fmt.Sprint(name, "/lock/", number)
			session := acquire(connectTLS(endpoints, directory), leaseSeconds, lock)
			joined.Done()
			<-session.Done()
			lost.Add(1)
		}()
	}
	joined.Wait()
	for input, more := bufio.NewScanner(os.Stdin), true; more; more = input.Scan() {
		gaps.Lock()
		check(json.NewEncoder(os.Stdout).Encode(map[string]any{
			"locks":      holders,
			"locks_lost": lost.Load(),
			"gap_s":      gaps.longest.Seconds(),
			"waiting_s":  time.Since(gaps.latest).Seconds(),
		}))
		gaps.longest = 0
		gaps.Unlock()
	}
}
