// The etcd client of the many-connections workloads. It follows the protocol of
// benchmarks/cluster/connections.py. Usage: etcd_client ADDRESS write|read|lock|contend CONNECTIONS
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// A worker has its own connection, session, key and lock. In "contend", all share one lock.
type worker struct {
	session *concurrency.Session
	mutex   *concurrency.Mutex
	key     string
}

var value = strings.Repeat("v", 100)
var identity = tlsConfig(os.Getenv("FOLKMOOT_TLS_DIRECTORY"))

func connect(address, operation string, number int) worker {
	client, err := etcd.New(etcd.Config{Endpoints: []string{address}, TLS: identity})
	check(err)
	session, err := concurrency.NewSession(client, concurrency.WithTTL(5))
	check(err)
	key := fmt.Sprintf("k%06d", number)
	lock := "lock/" + key
	if operation == "contend" {
		lock = "contended"
	}
	w := worker{session, concurrency.NewMutex(session, lock), key}
	check(w.perform("write"))
	return w
}

func (w worker) perform(operation string) (err error) {
	ctx := context.Background()
	switch operation {
	case "write":
		_, err = w.session.Client().Put(ctx, w.key, value)
	case "read":
		_, err = w.session.Client().Get(ctx, w.key)
	case "lock", "contend":
		if err = w.mutex.Lock(ctx); err == nil {
			err = w.mutex.Unlock(ctx)
		}
	default:
		err = fmt.Errorf("unknown operation %q: use write, read, lock or contend", operation)
	}
	return err
}

// run returns the latency of every operation, in seconds.
func run(workers []worker, operation string, duration time.Duration) (all []float64) {
	results := make(chan []float64)
	deadline := time.Now().Add(duration)
	for _, w := range workers {
		go func() {
			var latencies []float64
			for start := time.Now(); start.Before(deadline); start = time.Now() {
				check(w.perform(operation))
				latencies = append(latencies, time.Since(start).Seconds())
			}
			results <- latencies
		}()
	}
	for range workers {
		all = append(all, <-results...)
	}
	return all
}

func main() {
	if len(os.Args) == 7 && os.Args[2] == "hold" {
		holdLocks(os.Args[1], integer(os.Args[3]), integer(os.Args[4]), integer(os.Args[5]), integer(os.Args[6]))
		return
	}
	if len(os.Args) == 6 && os.Args[2] == "network" {
		runClientHost(os.Args[1], os.Args[3], integer(os.Args[4]), os.Args[5])
		return
	}
	if len(os.Args) != 4 {
		log.Fatal("usage: etcd_client ADDRESS write|read|lock|contend CONNECTIONS")
	}
	workers := make([]worker, integer(os.Args[3]))
	for number := range workers {
		workers[number] = connect(os.Args[1], os.Args[2], number)
	}
	var latencies []float64
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		duration, err := time.ParseDuration(input.Text() + "s")
		check(err)
		latencies = run(workers, os.Args[2], duration)
		fmt.Println("done")
	}
	// Otherwise the leases would expire during the next system's turn.
	for _, w := range workers {
		check(w.session.Close())
	}
	check(json.NewEncoder(os.Stdout).Encode(latencies))
}
