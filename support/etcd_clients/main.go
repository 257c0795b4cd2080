// Programs that use etcd's client library for Go, clientv3. Each checks its results, and prints a line when it has succeeded.
//
//	etcd-clients locks|elections|transactions -endpoints HOST:PORT,...
//	etcd-clients history -endpoints HOST:PORT,... -out FILE    until its standard input is closed
//	etcd-clients load -endpoints HOST:PORT,... -operation put|get -in-flight N -seconds S
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const dialTimeout = 5 * time.Second

func connect(endpoints []string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: dialTimeout, Logger: zap.NewNop()})
	check(err)
	return client
}

// check ends the program with a message if there is an error.
func check(err error) {
	if err != nil {
		fail("%v", err)
	}
}

func fail(format string, values ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", values...)
	os.Exit(1)
}

type options struct {
	endpoints []string
	out       string
	operation string
	inFlight  int
	seconds   float64
}

func main() {
	programs := map[string]func(context.Context, options){
		"locks":        locks,
		"elections":    elections,
		"transactions": transactions,
		"history":      history,
		"load":         load,
	}
	if len(os.Args) < 2 || programs[os.Args[1]] == nil {
		fail("usage: etcd-clients locks|elections|transactions|history|load -endpoints HOST:PORT,...")
	}
	flags := flag.NewFlagSet(os.Args[1], flag.ExitOnError)
	endpoints := flags.String("endpoints", "", "the addresses of the servers")
	out := flags.String("out", "", "history: the file to write")
	operation := flags.String("operation", "put", "load: put or get")
	inFlight := flags.Int("in-flight", 1, "load: the number of requests at a time")
	seconds := flags.Float64("seconds", 2, "load: the duration of the measurement")
	check(flags.Parse(os.Args[2:]))
	programs[os.Args[1]](context.Background(), options{
		strings.Split(*endpoints, ","), *out, *operation, *inFlight, *seconds,
	})
}
