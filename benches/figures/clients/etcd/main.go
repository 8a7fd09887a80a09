// Command etcd loads etcd through its official Go client, as `prkdb bench` loads PrkDB: each caller waits for an
// answer before it sends the next request. It prints one line of JSON.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	endpoints = flag.String("endpoints", "", "addresses of the members, separated by commas")
	conns     = flag.Int("conns", 8, "connections that the callers share")
	clients   = flag.Int("clients", 64, "callers")
	valSize   = flag.Int("valsize", 100, "bytes of a value")
	keySpace  = flag.Int("keyspace", 10000, "number of keys, of 16 bytes each")
	duration  = flag.Duration("duration", 20*time.Second, "time that is measured")
	warmup    = flag.Duration("warmup", time.Second, "time before the measurement")
)

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatalf("etcd at %s: %v", *endpoints, err)
	}
	return result
}

func dial() *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: strings.Split(*endpoints, ","), Logger: zap.NewNop()}))
}

func key(number int) string { return fmt.Sprintf("k%015d", number) }

// fill writes every key, so that each get finds a value.
func fill(ctx context.Context, client *clientv3.Client, value string) {
	for first := 0; first < *keySpace; first += 100 {
		var puts []clientv3.Op
		for number := first; number < min(first+100, *keySpace); number++ {
			puts = append(puts, clientv3.OpPut(key(number), value))
		}
		must(client.Txn(ctx).Then(puts...).Commit())
	}
}

// measure calls operation with random keys, and prints the rate and the latencies after the warm-up.
func measure(operation func(client *clientv3.Client, key string)) {
	pool := make([]*clientv3.Client, min(*conns, *clients))
	for i := range pool {
		pool[i] = dial()
	}
	times := make([][]time.Duration, *clients)
	begin := time.Now().Add(*warmup)
	end := begin.Add(*duration)
	var callers sync.WaitGroup
	for i := range times {
		callers.Go(func() {
			for sent := time.Now(); sent.Before(end); sent = time.Now() {
				operation(pool[i%len(pool)], key(rand.IntN(*keySpace)))
				if sent.After(begin) {
					times[i] = append(times[i], time.Since(sent))
				}
			}
		})
	}
	callers.Wait()
	all := slices.Concat(times...)
	if len(all) == 0 {
		log.Fatal("no request was measured: give a longer -duration")
	}
	slices.Sort(all)
	fmt.Printf(`{"rate": %f, "p50_ms": %f, "p99_ms": %f}`+"\n", float64(len(all))/duration.Seconds(),
		all[len(all)/2].Seconds()*1e3, all[len(all)*99/100].Seconds()*1e3)
}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("usage: etcd put|get|wait [OPTION...]")
	}
	_ = flag.CommandLine.Parse(os.Args[2:])
	random := make([]byte, *valSize)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	ctx, value := context.Background(), string(random)
	switch os.Args[1] {
	case "put":
		measure(func(client *clientv3.Client, key string) { must(client.Put(ctx, key, value)) })
	case "get":
		fill(ctx, dial(), value)
		measure(func(client *clientv3.Client, key string) { must(client.Get(ctx, key)) })
	case "wait":
		limited, cancel := context.WithTimeout(ctx, 2*time.Minute)
		defer cancel()
		must(dial().Get(limited, key(0)))
	default:
		log.Fatalf("there is no load %q: use put or get", os.Args[1])
	}
}
