package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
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

// server is a PrkDB node or an etcd member.
type server struct {
	address string
	isEtcd  bool
}

// connect opens a connection, which is closed when the context ends.
func (s server) connect(ctx context.Context) *grpc.ClientConn {
	connection, err := grpc.NewClient(s.address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(16<<20), grpc.WithStaticConnWindowSize(16<<20),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(raw{})))
	check(err)
	context.AfterFunc(ctx, func() { connection.Close() })
	return connection
}

func (s server) open(ctx context.Context, method string) grpc.ClientStream {
	both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := s.connect(ctx).NewStream(ctx, both, method)
	check(err)
	return stream
}

// receive visits the replies of a stream until the context ends.
func receive(ctx context.Context, stream grpc.ClientStream, visit func([]byte)) {
	for {
		var reply []byte
		err := stream.RecvMsg(&reply)
		if ctx.Err() != nil {
			return
		}
		check(err)
		visit(reply)
	}
}

// watch starts to watch a prefix. Each value begins with the time of its put.
func (s server) watch(ctx context.Context, number int, events *latencies) {
	prefix := fmt.Appendf(nil, "p%d:", number)
	var stream grpc.ClientStream
	values := []protowire.Number{1, 3}
	if s.isEtcd {
		stream, values = s.open(ctx, "/etcdserverpb.Watch/Watch"), []protowire.Number{11, 2, 5}
		check(stream.SendMsg(field(1, field(1, prefix), field(2, fmt.Appendf(nil, "p%d;", number)))))
	} else {
		stream = s.open(ctx, "/prkdb.v1.Watch/Watch")
		check(stream.SendMsg(append(field(1, []byte("default")), field(2, prefix)...)))
		check(stream.CloseSend())
	}
	check(stream.RecvMsg(new([]byte)))
	go receive(ctx, stream, func(reply []byte) {
		each(reply, values, func(value []byte) { events.since(binary.BigEndian.Uint64(value)) })
	})
}

// putter returns a function that starts a put.
func (s server) putter(ctx context.Context, puts *latencies) func(key, value []byte, start uint64) {
	ours := func(key, value []byte) []byte {
		return slices.Concat(field(1, []byte("default")), field(3, key), field(4, value))
	}
	if *exchange && !s.isEtcd {
		stream := s.open(ctx, "/prkdb.v1.Kv/Exchange")
		go receive(ctx, stream, func(reply []byte) {
			start, _ := protowire.ConsumeVarint(reply[1:])
			each(reply, []protowire.Number{3}, func([]byte) { puts.since(start) })
		})
		return func(key, value []byte, start uint64) {
			id := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), start)
			check(stream.SendMsg(append(id, field(3, ours(key, value))...)))
		}
	}
	connection := s.connect(ctx)
	return func(key, value []byte, start uint64) {
		method, request := "/prkdb.v1.Kv/Put", ours(key, value)
		if s.isEtcd {
			method, request = "/etcdserverpb.KV/Put", append(field(1, key), field(2, value)...)
		}
		go func() {
			if err := connection.Invoke(ctx, method, request, new([]byte)); ctx.Err() == nil {
				check(err)
				puts.since(start)
			}
		}()
	}
}
