package main

import (
	"fmt"
	"os"
	"sort"
	"sync"
	"time"
)

type command struct {
	Do         string  `json:"do"`
	Payload    int     `json:"payload_bytes"`
	InFlight   int     `json:"in_flight"`
	Seconds    float64 `json:"seconds"`
	Keys       int     `json:"keys"`
	Via        string  `json:"via"`
	Operations int     `json:"operations"`
	ForwardTo  string  `json:"forward_to"`
}

// load runs InFlight callers. Each sends its next request as soon as it has a response.
func load(c command, request func() error) map[string]any {
	const keep = 500_000
	latencies := make([][]int64, c.InFlight)
	failures := make([]int, c.InFlight)
	commits := make([]int, c.InFlight)
	var group sync.WaitGroup
	began := time.Now()
	end := began.Add(time.Duration(c.Seconds * 1e9))
	for caller := range c.InFlight {
		group.Add(1)
		go func() {
			defer group.Done()
			mine := make([]int64, 0, keep/c.InFlight)
			for {
				start := time.Now()
				if !start.Before(end) {
					break
				}
				if err := request(); err != nil {
					if failures[caller] == 0 {
						fmt.Fprintln(os.Stderr, "failed:", err)
					}
					failures[caller]++
					time.Sleep(10 * time.Millisecond)
					continue
				}
				commits[caller]++
				if len(mine) < cap(mine) {
					mine = append(mine, int64(time.Since(start)))
				}
			}
			latencies[caller] = mine
		}()
	}
	group.Wait()
	elapsed := time.Since(began).Seconds()
	var all []int64
	total, failed := 0, 0
	for caller := range c.InFlight {
		all = append(all, latencies[caller]...)
		total += commits[caller]
		failed += failures[caller]
	}
	sort.Slice(all, func(i, j int) bool { return all[i] < all[j] })
	at := func(f float64) float64 {
		if len(all) == 0 {
			return 0
		}
		return float64(all[min(len(all)-1, int(float64(len(all))*f))]) / 1e6
	}
	return map[string]any{"commits": total, "failures": failed, "commits_per_s": float64(total) / elapsed,
		"p50_ms": at(0.5), "p99_ms": at(0.99)}
}
