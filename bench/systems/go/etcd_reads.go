package main

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
)

// readTimeout ends a request that raft has dropped. etcd's server would repeat it, but here it counts as a failure.
const readTimeout = 5 * time.Second

// readGroup stands for the reads that share one ReadIndex request.
type readGroup struct {
	context  []byte
	deadline time.Time
	index    uint64 // 0 until the leader has confirmed it
	done     chan struct{}
	err      error
}

// sharedReads works like linearizableReadLoop of etcd's server: one request is in flight, and the reads that
// arrive meanwhile share the next one. Callers use wait; the other methods belong to the node's goroutine.
type sharedReads struct {
	next     atomic.Pointer[readGroup]
	wanted   chan struct{}
	inFlight *readGroup
	sent     uint64
}

func newSharedReads() *sharedReads {
	r := &sharedReads{wanted: make(chan struct{}, 1)}
	r.next.Store(&readGroup{done: make(chan struct{})})
	return r
}

// wait returns when the node has applied everything that was committed before the call.
func (r *sharedReads) wait() error {
	group := r.next.Load()
	select {
	case r.wanted <- struct{}{}:
	default:
	}
	<-group.done
	return group.err
}

// due returns a channel that is ready when the next request should be sent.
func (r *sharedReads) due() <-chan struct{} {
	if r.inFlight != nil {
		return nil
	}
	return r.wanted
}

// begin closes the waiting group, and returns the context of its request, which must be unique in the cluster.
func (r *sharedReads) begin(id uint64) []byte {
	r.sent++
	r.inFlight = r.next.Swap(&readGroup{done: make(chan struct{})})
	r.inFlight.context = fmt.Appendf(nil, "%d/%d", id, r.sent)
	r.inFlight.deadline = time.Now().Add(readTimeout)
	return r.inFlight.context
}

// advance releases the group in flight once its index is confirmed and applied.
func (r *sharedReads) advance(confirmed []raft.ReadState, applied uint64) {
	group := r.inFlight
	if group == nil {
		return
	}
	for _, state := range confirmed {
		if bytes.Equal(state.RequestCtx, group.context) {
			group.index = state.Index
		}
	}
	if group.index != 0 && group.index <= applied {
		r.finish(nil)
	}
}

func (r *sharedReads) expire(now time.Time) {
	if r.inFlight != nil && now.After(r.inFlight.deadline) {
		r.finish(errors.New("the read was not confirmed in time"))
	}
}

func (r *sharedReads) finish(err error) {
	r.inFlight.err = err
	close(r.inFlight.done)
	r.inFlight = nil
}

func (n *etcdNode) prepareReads(state *store, _ string) reader {
	return func(key string) (string, error) {
		if err := n.reads.wait(); err != nil {
			return "", err
		}
		return state.get(key), nil
	}
}
