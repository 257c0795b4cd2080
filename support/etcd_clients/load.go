package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	loadKeys       = 100_000
	loadValueBytes = 256
	loadSettle     = 700 * time.Millisecond
	perConnection  = 8
)

// load sends the next request whenever one is answered, and prints the rate and the latencies as one JSON object.
func load(ctx context.Context, given options) {
	clients := make([]*clientv3.Client, (given.inFlight+perConnection-1)/perConnection)
	for n := range clients {
		clients[n] = connect(given.endpoints)
		defer clients[n].Close()
	}
	value := strings.Repeat("x", loadValueBytes)
	begin := time.Now().Add(loadSettle)
	end := begin.Add(time.Duration(given.seconds * float64(time.Second)))

	var mutex sync.Mutex
	var group sync.WaitGroup
	var latencies []float64 // Milliseconds, of the requests between begin and end.
	all := 0
	for id := range given.inFlight {
		group.Add(1)
		go func() {
			defer group.Done()
			var own []float64
			count := 0
			for sent := time.Now(); sent.Before(end); sent = time.Now() {
				key := fmt.Sprintf("%016d", rand.Intn(loadKeys))
				var err error
				if given.operation == "get" {
					_, err = clients[id%len(clients)].Get(ctx, key)
				} else {
					_, err = clients[id%len(clients)].Put(ctx, key, value)
				}
				check(err)
				count++
				if answered := time.Now(); sent.After(begin) && answered.Before(end) {
					own = append(own, float64(answered.Sub(sent))/float64(time.Millisecond))
				}
			}
			mutex.Lock()
			defer mutex.Unlock()
			latencies = append(latencies, own...)
			all += count
		}()
	}
	group.Wait()
	if len(latencies) == 0 {
		fail("no request was answered")
	}
	slices.Sort(latencies)
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"per_s":  float64(len(latencies)) / given.seconds,
		"p50_ms": latencies[len(latencies)/2],
		"p99_ms": latencies[len(latencies)*99/100],
		"all":    all,
	}))
}
