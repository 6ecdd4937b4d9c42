// For test_sentinel_clients.py: increments counters forever, in eight goroutines, and reports writes that ran twice.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func now() float64 {
	return float64(time.Now().UnixMicro()) / 1e6
}

func repeat(client *redis.Client, key string) {
	var highest int64 // the counter's value if every attempt so far ran once
	for {
		started := now()
		value, err := client.Incr(context.Background(), key).Result()
		highest++
		if err != nil { // an application would fail this one request
			fmt.Println("error", err)
		} else {
			if value > highest {
				fmt.Println("repeated", key, value)
			}
			highest = value
			fmt.Printf("ok %f %f\n", started, now())
		}
		time.Sleep(2 * time.Millisecond)
	}
}

func main() {
	options := redis.FailoverOptions{MasterName: "mymaster", Password: "data", SentinelPassword: "watch"}
	for _, port := range strings.Fields(os.Getenv("SENTINEL_PORTS")) {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	if len(os.Args) > 1 && os.Args[1] == "no-retries" {
		options.MaxRetries = -1
	}
	client := redis.NewFailoverClient(&options)
	for i := 0; i < 8; i++ {
		go repeat(client, fmt.Sprint("go-redis:", os.Getpid(), ":", i))
	}
	select {}
}
