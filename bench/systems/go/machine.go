package main

import (
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/encoding/protowire"
)

// level is the result of one operation: the stock of an item before and after it.
type level struct {
	sku           string
	before, after uint64
}

// machine is the state machine of a node. It only counts its entries until prepareStock is called. From
// then on it works like Stock in bench/harness/compared_machines.py.
type machine struct {
	applied  uint64
	hasStock atomic.Bool
	lock     sync.Mutex // Nothing reads the map during a load, but a service needs the lock.
	counts   map[string]uint64
}

func newMachine() *machine { return &machine{counts: map[string]uint64{}} }

func (m *machine) prepareStock() { m.hasStock.Store(true) }

// execute returns nil, or a level for each operation of the command.
//
// A command has the wire format of protobuf, with a SKU in field 1 and a count in field 2 for each
// operation. It is decoded without reflection, which is at least as fast as generated code.
func (m *machine) execute(data []byte) any {
	m.applied++
	if !m.hasStock.Load() {
		return nil
	}
	m.lock.Lock()
	defer m.lock.Unlock()
	var levels []level
	for len(data) > 0 {
		sku := field(&data, protowire.ConsumeString)
		before := m.counts[sku]
		after := before + field(&data, protowire.ConsumeVarint)
		m.counts[sku] = after
		levels = append(levels, level{sku, before, after})
	}
	return levels
}

// field decodes the next field of a command, and removes it from data.
func field[T any](data *[]byte, consume func([]byte) (T, int)) T {
	_, _, tagSize := protowire.ConsumeTag(*data)
	check(protowire.ParseError(tagSize))
	value, size := consume((*data)[tagSize:])
	check(protowire.ParseError(size))
	*data = (*data)[tagSize+size:]
	return value
}

// restocking returns the request of a load. It sends one command with this many operations, and checks
// the last level.
func restocking(running node, operations int) func() error {
	skus := make([]string, 1000)
	for number := range skus {
		skus[number] = keyOf(number)
	}
	var sent atomic.Int64
	return func() error {
		first := int(sent.Add(int64(operations))) - operations
		data, sku := make([]byte, 0, 20*operations), ""
		for number := range operations {
			sku = skus[(first+number)%len(skus)]
			data = protowire.AppendString(protowire.AppendTag(data, 1, protowire.BytesType), sku)
			data = protowire.AppendVarint(protowire.AppendTag(data, 2, protowire.VarintType), 1)
		}
		result, err := running.propose(data)
		if err != nil {
			return err
		}
		levels, _ := result.([]level)
		if len(levels) != operations {
			return fmt.Errorf("%d operations have returned %d levels", operations, len(levels))
		}
		if last := levels[operations-1]; last.sku != sku || last.after != last.before+1 {
			return fmt.Errorf("%s has the wrong level %v", sku, last)
		}
		return nil
	}
}
