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

type machine struct{ applied uint64 }

func (m *machine) Apply(*raft.Log) any { m.applied++; return nil }
func (m *machine) ApplyBatch(logs []*raft.Log) []any {
	m.applied += uint64(len(logs))
	return make([]any, len(logs))
}
func (m *machine) Snapshot() (raft.FSMSnapshot, error) { return snapshot{}, nil }
func (m *machine) Restore(r io.ReadCloser) error       { return r.Close() }

type snapshot struct{}

func (snapshot) Persist(sink raft.SnapshotSink) error { return sink.Close() }
func (snapshot) Release()                             {}

// hashicorpNode is hashicorp/raft with raft-wal and its own transport, set up for large batches.
type hashicorpNode struct{ *raft.Raft }

func (n hashicorpNode) isLeader() bool { return n.State() == raft.Leader && n.AppliedIndex() > 0 }

func (n hashicorpNode) propose(data []byte) error { return n.Apply(data, 10*time.Second).Error() }

func startHashicorp(id int, dir string, addresses []string) node {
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
	r := must(raft.NewRaft(config, &machine{}, cached, logs, snapshots, layer))
	if id == 1 {
		var servers []raft.Server
		for i, a := range addresses {
			servers = append(servers, raft.Server{ID: raft.ServerID(strconv.Itoa(i + 1)), Address: raft.ServerAddress(a)})
		}
		check(r.BootstrapCluster(raft.Configuration{Servers: servers}).Error())
	}
	return hashicorpNode{r}
}
