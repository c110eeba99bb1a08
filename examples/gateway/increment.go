// Increment a counter under a lock, and print each value written.
// Usage: go run increment.go COUNT GATEWAY...    for example: 3 http://127.0.0.1:7480
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

var client = http.Client{Timeout: 45 * time.Second}

func call(method, url, body string, result any) error {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	switch response.StatusCode {
	case 400, 401, 403, 404, 421: // a retry cannot help
		log.Fatalf("%s: %s", url, data)
	}
	if response.StatusCode >= 400 {
		return fmt.Errorf("%s: %s", response.Status, data)
	}
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal(data, result)
}

func increment(api string) (int64, error) {
	var grant struct{ ID, Fence string }
	if err := call("POST", api+"/locks/total-lock/acquire?wait=30&ttl=5", "", &grant); err != nil {
		return 0, err
	}
	defer call("DELETE", api+"/grants/"+grant.ID, "", nil) // if this fails, the lock expires

	var total struct{ Value int64 }
	if err := call("GET", api+"/counters/total", "", &total); err != nil {
		return 0, err
	}
	// The fence rejects the write if the lock has expired in the meantime.
	next := total.Value + 1
	return next, call("PUT", api+"/counters/total?fence="+grant.Fence, fmt.Sprint(next), nil)
}

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: increment COUNT GATEWAY...")
	}
	left, err := strconv.Atoi(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	for gateways := os.Args[2:]; left > 0; {
		value, err := increment(gateways[0] + "/v1")
		if err != nil {
			// Try the next gateway. A write whose response was lost may have counted.
			log.Print(err)
			gateways = append(gateways[1:], gateways[0])
			time.Sleep(time.Second)
			continue
		}
		fmt.Println(value)
		left--
	}
}
