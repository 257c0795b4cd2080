package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"

	"go.etcd.io/raft/v3/raftpb"
)

// transport sends the messages of etcd's raft over TCP, each after its length.
type transport struct {
	addresses   []string
	connections [3]net.Conn
	buffers     [3][]byte
}

func accept(listener net.Listener, inbox chan<- raftpb.Message) {
	for {
		go read(must(listener.Accept()), inbox)
	}
}

func read(connection net.Conn, inbox chan<- raftpb.Message) {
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
		var m raftpb.Message
		if err := m.Unmarshal(body); err != nil {
			panic(err)
		}
		inbox <- m
	}
}

func (t *transport) send(messages []raftpb.Message) {
	for _, m := range messages {
		at := m.To - 1
		size := m.Size()
		start := len(t.buffers[at])
		t.buffers[at] = append(t.buffers[at], make([]byte, 4+size)...)
		binary.LittleEndian.PutUint32(t.buffers[at][start:], uint32(size))
		must(m.MarshalTo(t.buffers[at][start+4:]))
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
