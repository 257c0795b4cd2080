package main

import (
	"errors"
	"io"
	"log"
	"net"
	"path/filepath"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// kept is the number of applied entries that stay in memory for a slow follower.
const kept = 100_000

type proposal struct {
	data   []byte
	answer chan outcome
}

type outcome struct {
	result any
	err    error
}

// etcdNode is etcd's raft with etcd's write-ahead log. One goroutine steps, sends, writes and syncs.
type etcdNode struct {
	raw       *raft.RawNode
	storage   *raft.MemoryStorage
	disk      *wal.WAL
	peers     transport
	inbox     chan *raftpb.Message
	proposals chan proposal
	entries   []*raftpb.Entry
	waiting   []chan outcome
	fsm       *machine
	reads     *sharedReads
	leads     atomic.Bool
}

func startEtcd(id int, dir string, addresses []string, fsm *machine) node {
	raft.SetLogger(&raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)})
	storage := raft.NewMemoryStorage()
	members := &raftpb.ConfState{Voters: []uint64{1, 2, 3}}
	first := &raftpb.SnapshotMetadata{Index: new(uint64(1)), Term: new(uint64(1)), ConfState: members}
	check(storage.ApplySnapshot(&raftpb.Snapshot{Metadata: first}))
	n := &etcdNode{
		raw: must(raft.NewRawNode(&raft.Config{
			// The library has no defaults. The limits of messages are those of etcd's server.
			ID: uint64(id), ElectionTick: 20, HeartbeatTick: 2, Storage: storage, Applied: 1,
			MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 512, CheckQuorum: true, PreVote: true,
		})),
		storage:   storage,
		disk:      must(wal.Create(zap.NewNop(), filepath.Join(dir, "wal"), nil)),
		peers:     transport{addresses: addresses},
		inbox:     make(chan *raftpb.Message, 4096),
		proposals: make(chan proposal, 4096),
		reads:     newSharedReads(),
		fsm:       fsm,
	}
	go accept(must(net.Listen("tcp", addresses[id-1])), n.inbox)
	go n.run(uint64(id))
	return n
}

func (n *etcdNode) isLeader() bool { return n.leads.Load() }

func (n *etcdNode) propose(data []byte) (any, error) {
	answer := make(chan outcome, 1)
	n.proposals <- proposal{data, answer}
	done := <-answer
	return done.result, done.err
}

func (n *etcdNode) run(id uint64) {
	ticks := time.Tick(50 * time.Millisecond)
	for {
		select {
		case m := <-n.inbox:
			_ = n.raw.Step(m)
		case p := <-n.proposals:
			n.take(p)
		case <-n.reads.due():
			n.raw.ReadIndex(n.reads.begin(id))
		case now := <-ticks:
			n.raw.Tick()
			n.reads.expire(now)
		}
		for len(n.inbox) > 0 {
			_ = n.raw.Step(<-n.inbox)
		}
		for len(n.proposals) > 0 {
			n.take(<-n.proposals)
		}
		if n.entries != nil {
			check(n.raw.Step(&raftpb.Message{Type: new(raftpb.MsgProp), From: &id, Entries: n.entries}))
			n.entries = nil
		}
		for n.raw.HasReady() {
			n.handleReady()
		}
	}
}

func (n *etcdNode) take(p proposal) {
	if !n.isLeader() {
		p.answer <- outcome{err: errors.New("not the leader")}
		return
	}
	n.entries = append(n.entries, &raftpb.Entry{Data: p.data})
	n.waiting = append(n.waiting, p.answer)
}

// handleReady follows etcd: a leader answers and sends before it writes, and a follower sends after its sync.
func (n *etcdNode) handleReady() {
	ready := n.raw.Ready()
	leader := n.raw.BasicStatus().RaftState == raft.StateLeader
	for _, entry := range ready.CommittedEntries {
		if len(entry.Data) == 0 {
			continue
		}
		if result := n.fsm.execute(entry.Data); leader {
			n.waiting[0] <- outcome{result: result}
			n.waiting = n.waiting[1:]
		}
	}
	if leader {
		n.peers.send(ready.Messages)
	}
	check(n.disk.Save(ready.HardState, ready.Entries))
	check(n.storage.Append(ready.Entries))
	if !leader {
		n.peers.send(ready.Messages)
	}
	n.raw.Advance(ready)
	applied := n.raw.BasicStatus().Applied
	n.reads.advance(ready.ReadStates, applied)
	n.leads.Store(leader && applied > 1)
	if applied > must(n.storage.FirstIndex())+2*kept {
		check(n.storage.Compact(applied - kept))
	}
}
