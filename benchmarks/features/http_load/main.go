// A cheap HTTP/1.1 load generator. Each connection repeats one prepared request.
// Usage: http_load HOST:PORT DURATION < a JSON list of raw requests
package main

import (
	"bufio"
	"encoding/json"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"sort"
	"time"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// repeat returns the latencies, in milliseconds, of the responses between start and end.
func repeat(request []byte, start, end time.Time) (latencies []float64) {
	connection, err := net.Dial("tcp", os.Args[1])
	check(err)
	defer connection.Close()
	check(connection.SetDeadline(end.Add(30 * time.Second)))
	for reader := bufio.NewReader(connection); ; {
		sent := time.Now()
		_, err := connection.Write(request)
		check(err)
		response, err := http.ReadResponse(reader, nil)
		check(err)
		body, err := io.ReadAll(response.Body)
		check(err)
		if response.StatusCode != http.StatusOK {
			log.Fatalf("%s: %s", response.Status, body)
		}
		if now := time.Now(); now.After(end) {
			return latencies
		} else if now.After(start) {
			latencies = append(latencies, now.Sub(sent).Seconds()*1000)
		}
	}
}

func main() {
	duration, err := time.ParseDuration(os.Args[2])
	check(err)
	var requests []string
	check(json.NewDecoder(os.Stdin).Decode(&requests))
	start := time.Now().Add(time.Second) // warm-up
	results := make(chan []float64)
	for _, request := range requests {
		go func(raw []byte) { results <- repeat(raw, start, start.Add(duration)) }([]byte(request))
	}
	var all []float64
	for range requests {
		all = append(all, <-results...)
	}
	sort.Float64s(all)
	check(json.NewEncoder(os.Stdout).Encode(map[string]float64{
		"per_s":  float64(len(all)) / duration.Seconds(),
		"p99_ms": all[len(all)*99/100],
	}))
}
