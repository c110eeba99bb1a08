// The etcd side of benchmarks/cluster/fleet.py. It follows the protocol of benchmarks/cluster/fleet_client.py.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

func integer(text string) int {
	value, err := strconv.Atoi(text)
	check(err)
	return value
}

// acquire returns a session that holds the lock. etcd occasionally rejects the first keep-alive of
// a new lease. That has nothing to do with a failover, so such a session is replaced.
func acquire(client *etcd.Client, timeout int, name string) *concurrency.Session {
	for {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(timeout))
		check(err)
		check(concurrency.NewMutex(session, name).Lock(context.Background()))
		select {
		case <-session.Done():
			check(session.Close())
		case <-time.After(20 * time.Millisecond):
			return session
		}
	}
}

// holdLocks runs idle workers, each with its own client, session and lock.
func holdLocks(addresses string, count, timeout, first, rate int) {
	// A collection would burden all clients at once, unlike separate workers.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(4 << 30)
	config := etcd.Config{Endpoints: strings.Split(addresses, ","), TLS: identity, Logger: zap.NewNop()}
	var lost atomic.Int64
	var joined sync.WaitGroup
	joining := make(chan struct{}, 64)
	ticker := time.NewTicker(time.Second / time.Duration(rate))
	for number := range count {
		<-ticker.C
		joining <- struct{}{}
		joined.Add(1)
		go func() {
			client, err := etcd.New(config)
			check(err)
			session := acquire(client, timeout, fmt.Sprint("lock/", first+number))
			<-joining
			joined.Done()
			<-session.Done()
			lost.Add(1)
		}()
	}
	ticker.Stop()
	joined.Wait()
	for input, more := bufio.NewScanner(os.Stdin), true; more; more = input.Scan() {
		fmt.Printf("{\"lost\": %d}\n", lost.Load())
	}
}
