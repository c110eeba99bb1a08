// Increments a counter under a lock until the counter "stop" is set, and prints each value.
// It holds a second lock throughout. Any error or lost grant is fatal.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"folkmoot"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx, ttl := context.Background(), must(time.ParseDuration(os.Args[2]+"s"))
	client := must(folkmoot.New(folkmoot.Config{URLs: os.Args[1:2]}))
	total, stop := folkmoot.NewCounter(client, "total"), folkmoot.NewCounter(client, "stop")
	own := must(client.Lock(ctx, "go", ttl))
	for must(stop.Get(own.Context())) == 0 {
		lock := must(client.Lock(ctx, "total-lock", ttl))
		value := must(total.Get(lock.Context())) + 1
		err := folkmoot.ErrOutcomeUnknown
		for errors.Is(err, folkmoot.ErrOutcomeUnknown) { // the fence makes this safe to repeat
			err = total.Set(lock.Context(), value, folkmoot.Fence(lock))
		}
		fmt.Println(must(value, errors.Join(err, context.Cause(lock.Context()), lock.Release())))
	}
	must(stop.Add(own.Context(), 1, folkmoot.Fence(own)))
}
