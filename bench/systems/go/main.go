// One of three nodes of a Raft library for Go. It reads commands from stdin and writes answers to
// stdout, each as one line of JSON.
//
//	go-raft-node etcd|hashicorp ID DIRECTORY ADDRESS...
package main

import (
	"encoding/json"
	"os"
	"strconv"
)

type node interface {
	isLeader() bool
	// propose returns what the machine of this node has returned for the entry.
	propose(data []byte) (any, error)
	// prepareReads is called at the leader first. forwardTo is a free address, for reads that followers forward.
	prepareReads(state *store, forwardTo string) reader
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	start := map[string]func(int, string, []string, *machine) node{"etcd": startEtcd, "hashicorp": startHashicorp}
	check(os.MkdirAll(os.Args[3], 0o755))
	fsm := newMachine()
	running := start[os.Args[1]](must(strconv.Atoi(os.Args[2])), os.Args[3], os.Args[4:], fsm)
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var get reader
	for c := (command{}); in.Decode(&c) == nil; c = (command{}) {
		switch {
		case c.Do == "status":
			check(out.Encode(map[string]bool{"leader": running.isLeader()}))
		case c.Do == "prepare_reads":
			state := newStore(c.Keys)
			get = running.prepareReads(state, c.ForwardTo)
			check(out.Encode(map[string]int{"keys": len(state.values)}))
		case c.Do == "prepare_stock":
			fsm.prepareStock()
			check(out.Encode(map[string]bool{"stock": true}))
		case c.Via == "stock":
			check(out.Encode(load(c, restocking(running, c.Operations))))
		case c.Keys > 0:
			check(out.Encode(load(c, func() error { return readRandomKey(get, c.Keys) })))
		default:
			check(out.Encode(load(c, func() error {
				_, err := running.propose(make([]byte, c.Payload))
				return err
			})))
		}
	}
}
