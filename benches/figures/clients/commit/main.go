// Command commit runs PrkDB's native transactions, each with a record for partitions 0 and 1 of a collection, and prints one
// line of JSON. It is the counterpart of `rk commit`.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

var (
	server     = flag.String("server", "", "address of the node")
	collection = flag.String("collection", "", "a colocated collection with two partitions")
	clients    = flag.Int("clients", 1, "callers, each with a connection of its own")
	duration   = flag.Duration("duration", 2*time.Second, "time that is measured")
)

const valueBytes = 100

func appendField(message []byte, number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(message, number, protowire.BytesType), value)
}

// request encodes the argument of Txn.CommitEvents as the unknown fields of an empty message, which needs no generated code.
func request() *emptypb.Empty {
	var fields []byte
	for partition := range uint64(2) {
		events := appendField(nil, 1, []byte(*collection))
		events = protowire.AppendVarint(protowire.AppendTag(events, 2, protowire.VarintType), partition)
		events = appendField(events, 4, appendField(nil, 2, make([]byte, valueBytes)))
		fields = appendField(fields, 2, events)
	}
	message := &emptypb.Empty{}
	message.ProtoReflect().SetUnknown(fields)
	return message
}

// connect returns a function that commits one transaction.
func connect() func() {
	connection, err := grpc.NewClient(*server, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		log.Fatalf("connect to %s: %v", *server, err)
	}
	message := request()
	return func() {
		if err := connection.Invoke(context.Background(), "/prkdb.v1.Txn/CommitEvents", message, &emptypb.Empty{}); err != nil {
			log.Fatalf("commit at %s: %v", *server, err)
		}
	}
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	if *server == "" || *collection == "" || *clients < 1 || *duration <= 0 {
		log.Fatal("give -server and -collection; -clients and -duration must be above 0")
	}
	commits := make([]func(), *clients)
	for i := range commits {
		commits[i] = connect()
		commits[i]() // The first call opens the connection.
	}
	times := make([][]time.Duration, *clients)
	begin := time.Now()
	var callers sync.WaitGroup
	for i, commit := range commits {
		callers.Go(func() {
			for sent := time.Now(); sent.Sub(begin) < *duration; sent = time.Now() {
				commit()
				times[i] = append(times[i], time.Since(sent))
			}
		})
	}
	callers.Wait()
	seconds := time.Since(begin).Seconds()
	all := slices.Concat(times...)
	slices.Sort(all)
	fmt.Printf(`{"rate": %f, "p50_ms": %f}`+"\n", float64(len(all))/seconds, all[len(all)/2].Seconds()*1e3)
}
