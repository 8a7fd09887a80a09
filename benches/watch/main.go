// Measures watches of a running PrkDB node or etcd member, with the same gRPC client for both.
//
//	go run . -prkdb 127.0.0.1:9090 -rate 1000 -watchers 1
//	go run . -etcd 127.0.0.1:2379 -rate 1000 -watchers 1
//	go run . -prkdb 127.0.0.1:9090 -rate 10000 -prefixes 100 -watchers 100 -exchange
//
// Puts start at a fixed rate, whether earlier ones are answered or not. Each watcher has a connection of its own.
package main

import (
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
)

var (
	prkdb    = flag.String("prkdb", "", "address of a PrkDB node")
	etcd     = flag.String("etcd", "", "address of an etcd member")
	rate     = flag.Int("rate", 1000, "puts a second")
	seconds  = flag.Int("seconds", 5, "duration")
	prefixes = flag.Int("prefixes", 1, "prefixes that are written in turn")
	watchers = flag.Int("watchers", 1, "how many of the prefixes are watched")
	exchange = flag.Bool("exchange", false, "send the puts over one stream, as PrkDB's own client does")
	began    = time.Now()
)

// raw passes encoded messages through, so that no generated code is needed.
type raw struct{}

func (raw) Name() string                        { return "proto" }
func (raw) Marshal(message any) ([]byte, error) { return message.([]byte), nil }
func (raw) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = slices.Clone(data)
	return nil
}

func field(number protowire.Number, parts ...[]byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), slices.Concat(parts...))
}

// each visits the fields at a path of field numbers.
func each(message []byte, path []protowire.Number, visit func([]byte)) {
	if len(path) == 0 {
		visit(message)
		return
	}
	for len(message) > 0 {
		number, kind, tag := protowire.ConsumeTag(message)
		if number == path[0] {
			inner, _ := protowire.ConsumeBytes(message[tag:])
			each(inner, path[1:], visit)
		}
		message = message[tag+protowire.ConsumeFieldValue(number, kind, message[tag:]):]
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect() *grpc.ClientConn {
	connection, err := grpc.NewClient(*prkdb+*etcd, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(16<<20), grpc.WithStaticConnWindowSize(16<<20),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(raw{})))
	check(err)
	return connection
}

func open(method string) grpc.ClientStream {
	both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := connect().NewStream(context.Background(), both, method)
	check(err)
	return stream
}

func receive(stream grpc.ClientStream) (reply []byte) {
	check(stream.RecvMsg(&reply))
	return reply
}

type latencies struct {
	sync.Mutex
	all []time.Duration
}

func (l *latencies) since(start uint64) {
	l.Lock()
	defer l.Unlock()
	l.all = append(l.all, time.Since(began)-time.Duration(start))
}

func (l *latencies) report(name string, expected int) {
	l.Lock()
	defer l.Unlock()
	slices.Sort(l.all)
	fmt.Printf("%s=%d/%d ", name, len(l.all), expected)
	if count := len(l.all); count > 0 {
		fmt.Printf("p50_us=%d p99_us=%d ", l.all[count/2].Microseconds(), l.all[count*99/100].Microseconds())
	}
}

func watch(number int, events *latencies) {
	prefix := fmt.Appendf(nil, "p%d:", number)
	var stream grpc.ClientStream
	values := []protowire.Number{1, 3}
	if *etcd != "" {
		stream, values = open("/etcdserverpb.Watch/Watch"), []protowire.Number{11, 2, 5}
		check(stream.SendMsg(field(1, field(1, prefix), field(2, fmt.Appendf(nil, "p%d;", number)))))
	} else {
		stream = open("/prkdb.v1.Watch/Watch")
		check(stream.SendMsg(append(field(1, []byte("default")), field(2, prefix)...)))
		check(stream.CloseSend())
	}
	receive(stream)
	go func() {
		for {
			each(receive(stream), values, func(value []byte) { events.since(binary.BigEndian.Uint64(value)) })
		}
	}()
}

// putter returns a function that starts a put.
func putter(puts *latencies) func(key, value []byte, start uint64) {
	ours := func(key, value []byte) []byte {
		return slices.Concat(field(1, []byte("default")), field(3, key), field(4, value))
	}
	if *exchange {
		stream := open("/prkdb.v1.Kv/Exchange")
		go func() {
			for {
				reply := receive(stream)
				start, _ := protowire.ConsumeVarint(reply[1:])
				each(reply, []protowire.Number{3}, func([]byte) { puts.since(start) })
			}
		}()
		return func(key, value []byte, start uint64) {
			id := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), start)
			check(stream.SendMsg(append(id, field(3, ours(key, value))...)))
		}
	}
	connection := connect()
	return func(key, value []byte, start uint64) {
		method, request := "/prkdb.v1.Kv/Put", ours(key, value)
		if *etcd != "" {
			method, request = "/etcdserverpb.KV/Put", append(field(1, key), field(2, value)...)
		}
		go func() {
			check(connection.Invoke(context.Background(), method, request, new([]byte)))
			puts.since(start)
		}()
	}
}

func main() {
	flag.Parse()
	if (*prkdb == "") == (*etcd == "") {
		log.Fatal("name one server, with -prkdb or -etcd")
	}
	var puts, events latencies
	for number := range *watchers {
		watch(number, &events)
	}
	put, count, first := putter(&puts), *rate**seconds, time.Now()
	for number := range count {
		time.Sleep(time.Until(first.Add(time.Duration(number) * time.Second / time.Duration(*rate))))
		value, start := make([]byte, 100), uint64(time.Since(began))
		binary.BigEndian.PutUint64(value, start)
		put(fmt.Appendf(nil, "p%d:%d", number%*prefixes, number%1000), value, start)
	}
	// Answers and events that take longer count as missing.
	time.Sleep(500 * time.Millisecond)
	puts.report("puts", count)
	events.report("events", count**watchers / *prefixes)
	fmt.Println()
}
