package main

import (
	"io"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal"
)

// hashicorpMachine gives a machine the methods of raft.BatchingFSM. Its snapshots are empty.
type hashicorpMachine struct{ *machine }

func (m hashicorpMachine) Apply(log *raft.Log) any { return m.execute(log.Data) }
func (m hashicorpMachine) ApplyBatch(logs []*raft.Log) []any {
	results := make([]any, len(logs))
	for at, log := range logs {
		if log.Type == raft.LogCommand { // A batch may also have a change of the members.
			results[at] = m.execute(log.Data)
		}
	}
	return results
}
func (hashicorpMachine) Snapshot() (raft.FSMSnapshot, error) { return snapshot{}, nil }
func (hashicorpMachine) Restore(r io.ReadCloser) error       { return r.Close() }

type snapshot struct{}

func (snapshot) Persist(sink raft.SnapshotSink) error { return sink.Close() }
func (snapshot) Release()                             {}

// hashicorpNode is hashicorp/raft with raft-wal and its own transport, set up for large batches.
type hashicorpNode struct{ *raft.Raft }

func (n hashicorpNode) isLeader() bool { return n.State() == raft.Leader && n.AppliedIndex() > 0 }

func (n hashicorpNode) propose(data []byte) (any, error) {
	future := n.Apply(data, 10*time.Second)
	if err := future.Error(); err != nil {
		return nil, err
	}
	return future.Response(), nil
}

func startHashicorp(id int, dir string, addresses []string, fsm *machine) node {
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(strconv.Itoa(id))
	config.MaxAppendEntries = 1024
	config.Logger = hclog.New(&hclog.LoggerOptions{Level: hclog.Error, Output: os.Stderr})

	logs := must(wal.Open(dir))
	cached := must(raft.NewLogCache(8192, logs))
	address := must(net.ResolveTCPAddr("tcp", addresses[id-1]))
	layer := must(raft.NewTCPTransportWithConfig(address.String(), address, &raft.NetworkTransportConfig{
		MaxPool: 3, Timeout: 10 * time.Second, Logger: config.Logger}))
	snapshots := must(raft.NewFileSnapshotStoreWithLogger(dir, 1, config.Logger))
	r := must(raft.NewRaft(config, hashicorpMachine{fsm}, cached, logs, snapshots, layer))
	if id == 1 {
		var servers []raft.Server
		for i, a := range addresses {
			servers = append(servers, raft.Server{ID: raft.ServerID(strconv.Itoa(i + 1)), Address: raft.ServerAddress(a)})
		}
		check(r.BootstrapCluster(raft.Configuration{Servers: servers}).Error())
	}
	return hashicorpNode{r}
}
