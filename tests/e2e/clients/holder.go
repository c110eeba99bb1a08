// Holds ten locks until standard input ends, and then prints why any was lost.
package main

import (
	"context"
	"fmt"
	"io"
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
	client := must(folkmoot.New(folkmoot.Config{URLs: os.Args[1:]}))
	for n := range 10 {
		lock := must(client.Lock(context.Background(), fmt.Sprint("go", n), 10*time.Second))
		defer func() {
			if lock.Context().Err() != nil {
				fmt.Println(context.Cause(lock.Context()))
			}
		}()
		time.Sleep(100 * time.Millisecond) // spreads the renewals
	}
	fmt.Println("holding")
	io.ReadAll(os.Stdin)
}
