package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// transport sends the messages of etcd's raft over TCP, each after its length.
type transport struct {
	addresses   []string
	connections [3]net.Conn
	buffers     [3][]byte
}

func accept(listener net.Listener, inbox chan<- *raftpb.Message) {
	for {
		go read(must(listener.Accept()), inbox)
	}
}

func read(connection net.Conn, inbox chan<- *raftpb.Message) {
	reader := bufio.NewReaderSize(connection, 1<<20)
	var size [4]byte
	for {
		if _, err := io.ReadFull(reader, size[:]); err != nil {
			return
		}
		body := make([]byte, binary.LittleEndian.Uint32(size[:]))
		if _, err := io.ReadFull(reader, body); err != nil {
			return
		}
		m := new(raftpb.Message)
		if err := proto.Unmarshal(body, m); err != nil {
			panic(err)
		}
		inbox <- m
	}
}

func (t *transport) send(messages []*raftpb.Message) {
	for _, m := range messages {
		at := m.GetTo() - 1
		t.buffers[at] = binary.LittleEndian.AppendUint32(t.buffers[at], uint32(proto.Size(m)))
		t.buffers[at] = must(proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(t.buffers[at], m))
	}
	for at, buffer := range t.buffers {
		if len(buffer) == 0 {
			continue
		}
		if t.connections[at] == nil {
			if c, err := net.Dial("tcp", t.addresses[at]); err == nil {
				t.connections[at] = c
			}
		}
		if t.connections[at] != nil {
			if _, err := t.connections[at].Write(buffer); err != nil {
				t.connections[at] = nil
			}
		}
		t.buffers[at] = buffer[:0]
	}
}
