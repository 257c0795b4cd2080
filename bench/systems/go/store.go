package main

import (
	"fmt"
	"math/rand/v2"
	"sync"
)

// store is the state that reads look at. Nothing changes it during a load, but a service needs the lock.
type store struct {
	lock   sync.RWMutex
	values map[string]string
}

// reader is a linearizable read of one key.
type reader func(key string) (string, error)

func keyOf(number int) string { return fmt.Sprintf("%016d", number) }

// newStore returns a store in which each key is its own value, so that every answer can be checked.
func newStore(keys int) *store {
	values := make(map[string]string, keys)
	for number := range keys {
		key := keyOf(number)
		values[key] = key
	}
	return &store{values: values}
}

func (s *store) get(key string) string {
	s.lock.RLock()
	defer s.lock.RUnlock()
	return s.values[key]
}

func readRandomKey(get reader, keys int) error {
	key := keyOf(rand.IntN(keys))
	value, err := get(key)
	if err == nil && value != key {
		return fmt.Errorf("the key %s has the wrong value %q", key, value)
	}
	return err
}
