package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	historyKeys    = 5
	requestTimeout = time.Second
	pause          = 5 * time.Millisecond
)

// operation is a line of the history, in the format of `totora check-history`.
type operation struct {
	Client   int    `json:"client"`
	Op       string `json:"op"`
	Key      string `json:"key"`
	Value    any    `json:"value"`
	Status   string `json:"status"`
	CallNs   int64  `json:"call_ns"`
	ReturnNs int64  `json:"return_ns"`
	Mismatch bool   `json:"mismatch,omitempty"`
	Actual   any    `json:"actual,omitempty"`
}

// recorder writes the operations of all clients to one file.
type recorder struct {
	mutex   sync.Mutex
	lines   *json.Encoder
	began   time.Time
	writes  int
	unknown int
}

func (r *recorder) now() int64 {
	return time.Since(r.began).Nanoseconds()
}

func (r *recorder) record(done operation) {
	done.ReturnNs = r.now()
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if done.Status == "unknown" {
		r.unknown++
	} else if done.Status == "ok" && (done.Op == "put" || done.Op == "cas") {
		r.writes++
	}
	check(r.lines.Encode(done))
}

// history records random operations while the caller kills servers, until the standard input is closed. Three watches observe
// all changes, each through one server.
func history(ctx context.Context, given options) {
	endpoints := given.endpoints
	file, err := os.Create(given.out)
	check(err)
	buffer := bufio.NewWriter(file)
	r := &recorder{lines: json.NewEncoder(buffer), began: time.Now()}

	client := connect(endpoints)
	defer client.Close()
	start, err := client.Get(ctx, "history/")
	check(err)
	watches := make(chan []string, len(endpoints))
	for _, endpoint := range endpoints {
		go func() { watches <- watch(ctx, endpoint, start.Header.Revision+1) }()
	}

	running, stop := context.WithCancel(ctx)
	var group sync.WaitGroup
	for id := range workers {
		group.Add(1)
		go func() {
			defer group.Done()
			// Each client begins with another server, and uses all of them.
			own := connect(slices.Concat(endpoints[id%len(endpoints):], endpoints[:id%len(endpoints)]))
			defer own.Close()
			for n := id; running.Err() == nil; n += workers {
				request(own, r, id, strconv.Itoa(n))
				time.Sleep(pause)
			}
		}()
	}
	_, err = io.Copy(io.Discard, os.Stdin)
	check(err)
	stop()
	group.Wait()
	check(buffer.Flush())
	check(file.Close())

	for {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		_, err := client.Put(attempt, "history/end", "")
		cancel()
		if err == nil {
			break
		}
	}
	compare(watches, len(endpoints), r.writes)
	fmt.Printf("history: %d writes, and %d with an unknown outcome\n", r.writes, r.unknown)
}

// request executes one random operation. Each value is written only once.
func request(client *clientv3.Client, r *recorder, id int, value string) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	key := fmt.Sprintf("history/%d", rand.Intn(historyKeys))
	done := operation{Client: id, Key: key, Value: value, CallNs: r.now(), Status: "unknown"}
	var err error
	switch rand.Intn(8) {
	case 0:
		done.Op, done.Value = "delete", nil
		_, err = client.Delete(ctx, key)
	case 1, 2:
		done.Op = "put"
		_, err = client.Put(ctx, key, value)
	case 3, 4, 5:
		exchange(ctx, client, r, done)
		return
	default:
		done.Op = "get"
		found, failure := client.Get(ctx, key)
		if failure != nil {
			return // A read that failed has no effect and no result.
		}
		done.Value = first(found)
	}
	if err == nil {
		done.Status = "ok"
	}
	r.record(done)
}

// exchange reads the value, and replaces it in a transaction if it is still the same.
func exchange(ctx context.Context, client *clientv3.Client, r *recorder, done operation) {
	found, err := client.Get(ctx, done.Key, clientv3.WithSerializable())
	if err != nil {
		return
	}
	old := first(found)
	condition := clientv3.Compare(clientv3.CreateRevision(done.Key), "=", 0)
	if text, ok := old.(string); ok {
		condition = clientv3.Compare(clientv3.Value(done.Key), "=", text)
	}
	done.Op, done.CallNs = "cas", r.now()
	put := clientv3.OpPut(done.Key, done.Value.(string))
	done.Value = []any{old, done.Value}
	answer, err := client.Txn(ctx).If(condition).Then(put).Else(clientv3.OpGet(done.Key)).Commit()
	switch {
	case err != nil:
	case answer.Succeeded:
		done.Status = "ok"
	default:
		done.Status, done.Mismatch = "fail", true
		if actual := first((*clientv3.GetResponse)(answer.Responses[0].GetResponseRange())); actual != nil {
			done.Actual = actual
		}
	}
	r.record(done)
}

// first returns the value that was read, or nil if the key does not exist.
func first(found *clientv3.GetResponse) any {
	if len(found.Kvs) == 0 {
		return nil
	}
	return string(found.Kvs[0].Value)
}

// watch returns all changes up to the key history/end, and checks that the versions of each key have no gap.
func watch(ctx context.Context, endpoint string, revision int64) []string {
	client := connect([]string{endpoint})
	defer client.Close()
	versions := map[string]int64{}
	var changes []string
	last := revision - 1
	for response := range client.Watch(ctx, "history/", clientv3.WithPrefix(), clientv3.WithRev(revision)) {
		check(response.Err())
		for _, event := range response.Events {
			key := string(event.Kv.Key)
			if event.Kv.ModRevision <= last {
				fail("%s sends revision %d after %d", endpoint, event.Kv.ModRevision, last)
			}
			last = event.Kv.ModRevision
			if event.Type == clientv3.EventTypeDelete {
				versions[key] = 0
			} else if versions[key]++; event.Kv.Version != versions[key] {
				fail("%s sends version %d of %s, not %d", endpoint, event.Kv.Version, key, versions[key])
			}
			if key == "history/end" {
				return changes
			}
			changes = append(changes, fmt.Sprintf("%d %s %s=%s", last, event.Type, key, event.Kv.Value))
		}
	}
	fail("the watch through %s has ended", endpoint)
	return nil
}

// compare checks that all watches have received the same changes, and at least as many as there were successful writes.
func compare(watches chan []string, number, writes int) {
	all := <-watches
	for range number - 1 {
		other := <-watches
		if len(other) != len(all) {
			fail("one watch has received %d changes, another one %d", len(all), len(other))
		}
		for n := range all {
			if all[n] != other[n] {
				fail("one watch has received %q, another one %q", all[n], other[n])
			}
		}
	}
	if len(all) < writes || writes == 0 {
		fail("each watch has received %d changes, but there were %d writes", len(all), writes)
	}
}
