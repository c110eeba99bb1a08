// Passes each value of the map "python" through an election and a topic into the map "go", and prints it.
package main

import (
	"context"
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
	ctx, client := context.Background(), must(folkmoot.New(folkmoot.Config{URLs: os.Args[1:]}))
	election, topic := folkmoot.NewElection[folkmoot.Any](client, "e"), folkmoot.NewTopic[folkmoot.Any](client, "t")
	for _, item := range must(folkmoot.NewMap[folkmoot.Any](client, "python").List(ctx, "")) {
		term := must(election.Campaign(ctx, item.Value, time.Minute))
		revision := must(topic.Publish(ctx, must(election.Leader(ctx)).Value))
		term.Release()
		for event, err := range topic.SubscribeSince(ctx, revision-1) {
			must(folkmoot.NewMap[folkmoot.Any](client, "go").Set(ctx, item.Key, must(event, err).Value))
			fmt.Printf("%T %[1]v\n", event.Value.Value)
			break
		}
	}
}
