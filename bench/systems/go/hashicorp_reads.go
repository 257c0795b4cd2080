package main

import (
	"net"
	"net/rpc"
	"time"
)

// leaderReads answers reads like Consul in its consistent mode.
type leaderReads struct {
	node  hashicorpNode
	state *store
}

// Get calls VerifyLeader for each read. The library itself lets concurrent calls share a heartbeat.
func (l leaderReads) Get(key string, value *string) error {
	if err := l.node.VerifyLeader().Error(); err != nil {
		return err
	}
	*value = l.state.get(key)
	return nil
}

func (n hashicorpNode) prepareReads(state *store, forwardTo string) reader {
	if !n.isLeader() {
		// The library cannot confirm a read at a follower, so Consul forwards each one to the leader.
		client := must(rpc.Dial("tcp", forwardTo))
		return func(key string) (value string, err error) {
			err = client.Call("Reads.Get", key, &value)
			return value, err
		}
	}
	// VerifyLeader does not wait until a new leader has applied the entries of earlier terms.
	check(n.Barrier(10 * time.Second).Error())
	reads := leaderReads{n, state}
	check(rpc.RegisterName("Reads", reads))
	go rpc.Accept(must(net.Listen("tcp", forwardTo)))
	return func(key string) (value string, err error) {
		err = reads.Get(key, &value)
		return value, err
	}
}
