package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	workers = 6
	rounds  = 5
)

// together runs the function once for each worker, with a client and a session of its own. The workers use different servers.
func together(endpoints []string, work func(id int, session *concurrency.Session)) {
	var group sync.WaitGroup
	for id := range workers {
		group.Add(1)
		go func() {
			defer group.Done()
			client := connect(endpoints[id%len(endpoints):][:1])
			defer client.Close()
			session, err := concurrency.NewSession(client, concurrency.WithTTL(30))
			check(err)
			defer session.Close()
			work(id, session)
		}()
	}
	group.Wait()
}

func number(response *clientv3.GetResponse) int {
	if len(response.Kvs) == 0 {
		return 0
	}
	found, err := strconv.Atoi(string(response.Kvs[0].Value))
	check(err)
	return found
}

// locks increments a number in two steps, which is correct only if one worker at a time holds the lock.
func locks(ctx context.Context, given options) {
	together(given.endpoints, func(id int, session *concurrency.Session) {
		mutex := concurrency.NewMutex(session, "go/lock")
		client := session.Client()
		for range rounds {
			check(mutex.Lock(ctx))
			found, err := client.Get(ctx, "go/locked")
			check(err)
			// The transaction also checks that the lock was not lost in the meantime.
			next := clientv3.OpPut("go/locked", strconv.Itoa(number(found)+1))
			written, err := client.Txn(ctx).If(mutex.IsOwner()).Then(next).Commit()
			check(err)
			if !written.Succeeded {
				fail("worker %d lost its lock", id)
			}
			check(mutex.Unlock(ctx))
		}
	})
	client := connect(given.endpoints)
	defer client.Close()
	total, err := client.Get(ctx, "go/locked")
	check(err)
	if number(total) != workers*rounds {
		fail("the locked number is %d, but it was incremented %d times", number(total), workers*rounds)
	}
	tryLock(ctx, client)
	fmt.Println("locks: one holder at a time")
}

// tryLock checks that a held lock is refused at once, and that it is free when the session of its holder has ended.
func tryLock(ctx context.Context, client *clientv3.Client) {
	first, err := concurrency.NewSession(client)
	check(err)
	check(concurrency.NewMutex(first, "go/tried").TryLock(ctx))
	second, err := concurrency.NewSession(client)
	check(err)
	defer second.Close()
	mutex := concurrency.NewMutex(second, "go/tried")
	if err := mutex.TryLock(ctx); !errors.Is(err, concurrency.ErrLocked) {
		fail("a held lock is not refused: %v", err)
	}
	check(first.Close())
	check(mutex.TryLock(ctx))
}

// elections lets each worker win once, while an observer receives the leaders.
func elections(ctx context.Context, given options) {
	client := connect(given.endpoints)
	defer client.Close()
	session, err := concurrency.NewSession(client)
	check(err)
	observing, cancel := context.WithCancel(ctx)
	defer cancel()
	observed := concurrency.NewElection(session, "go/election").Observe(observing)

	var leaders atomic.Int32
	seen := make(chan string)
	go func() {
		for response := range observed {
			seen <- string(response.Kvs[0].Value)
		}
	}()
	together(given.endpoints, func(id int, session *concurrency.Session) {
		election := concurrency.NewElection(session, "go/election")
		name := fmt.Sprintf("worker %d", id)
		check(election.Campaign(ctx, name))
		if leaders.Add(1) != 1 {
			fail("%s was elected, but there is another leader", name)
		}
		leader, err := election.Leader(ctx)
		check(err)
		if string(leader.Kvs[0].Value) != name {
			fail("%s was elected, but the leader is %s", name, leader.Kvs[0].Value)
		}
		for value := range seen { // The observer may repeat the previous leader.
			if value == name {
				break
			}
		}
		check(election.Proclaim(ctx, name+" again"))
		for value := range seen {
			if value == name+" again" {
				break
			}
		}
		leaders.Add(-1)
		check(election.Resign(ctx))
	})
	if _, err := concurrency.NewElection(session, "go/election").Leader(ctx); !errors.Is(err, concurrency.ErrElectionNoLeader) {
		fail("all leaders have resigned, but there is one: %v", err)
	}
	fmt.Println("elections: one leader at a time")
}

// transactions moves money between accounts with concurrency.NewSTM, which repeats a transaction after a conflict.
func transactions(ctx context.Context, given options) {
	account := func(n int) string { return fmt.Sprintf("go/account/%d", n%4) }
	together(given.endpoints, func(id int, session *concurrency.Session) {
		for round := range rounds {
			_, err := concurrency.NewSTM(session.Client(), func(stm concurrency.STM) error {
				move := func(key string, change int) {
					balance, _ := strconv.Atoi(stm.Get(key)) // An account that does not exist is empty.
					stm.Put(key, strconv.Itoa(balance+change))
				}
				move(account(id+round), -1)
				move(account(id+round+1), 1)
				move("go/transfers", 1)
				return nil
			}, concurrency.WithIsolation(concurrency.SerializableSnapshot), concurrency.WithAbortContext(ctx))
			check(err)
		}
	})
	client := connect(given.endpoints)
	defer client.Close()
	transfers, err := client.Get(ctx, "go/transfers")
	check(err)
	accounts, err := client.Get(ctx, "go/account/", clientv3.WithPrefix())
	check(err)
	sum := 0
	for _, pair := range accounts.Kvs {
		balance, err := strconv.Atoi(string(pair.Value))
		check(err)
		sum += balance
	}
	if number(transfers) != workers*rounds || len(accounts.Kvs) != 4 || sum != 0 {
		fail("%d transfers between %d accounts have left %d", number(transfers), len(accounts.Kvs), sum)
	}
	fmt.Println("transactions: nothing is lost")
}
