// Command connections loads a node of PrkDB as valkey-benchmark loads Valkey: each client has a connection of its own, and
// waits for an answer before it sends again. It prints one line of JSON.
//
//	connections put|get -server ADDRESS -collection NAME [OPTION...]
//
// It writes the HTTP/2 frames of Kv.Exchange itself. A gRPC library would take more processor time than the node, with which
// it shares the machine, and valkey-benchmark takes little.
package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/encoding/protowire"
)

var (
	server     = flag.String("server", "", "address of the node")
	collection = flag.String("collection", "", "a collection with a key index")
	clients    = flag.Int("clients", 64, "callers, each with a connection of its own")
	valSize    = flag.Int("valsize", 100, "bytes of a value, at most 8192")
	keySpace   = flag.Int("keyspace", 10000, "number of keys, of 16 bytes each")
	duration   = flag.Duration("duration", 20*time.Second, "time that is measured")
	warmup     = flag.Duration("warmup", time.Second, "time before the measurement")
)

const (
	streamID      = 1
	defaultWindow = 65535
	// A request must fit into one frame.
	valueBytesMax = 8192
	// A gRPC message follows a flag and its length.
	prefixBytes = 5
	// The fields of proto/prkdb/v1/kv.proto. A reply has the number of its request.
	putField, getField                      = 3, 4
	collectionField, foundField             = 1, 1
	putKeyField, putValueField, getKeyField = 3, 4, 2
)

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatalf("node at %s: %v", *server, err)
	}
	return result
}

func appendField(message []byte, number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(message, number, protowire.BytesType), value)
}

// field returns a field of bytes, or nil if the message lacks it.
func field(message []byte, wanted protowire.Number) []byte {
	for len(message) > 0 {
		number, kind, length := protowire.ConsumeField(message)
		must(0, protowire.ParseError(length))
		if number == wanted && kind == protowire.BytesType {
			value, _ := protowire.ConsumeBytes(message[protowire.SizeTag(number):])
			return value
		}
		message = message[length:]
	}
	return nil
}

// stream is one call of Kv.Exchange on a connection of its own. With one small request in flight, it never fills the node's
// windows, and so it ignores them.
type stream struct {
	*http2.Framer
	operation, request, reply []byte
	// Bytes that the node has sent, and that its windows have not got back.
	received int
}

func connect() *stream {
	connection := must(net.Dial("tcp", *server))
	must(0, connection.SetDeadline(time.Now().Add(*warmup+*duration+2*time.Minute)))
	must(connection.Write([]byte(http2.ClientPreface)))
	s := &stream{Framer: http2.NewFramer(connection, bufio.NewReader(connection))}
	s.SetReuseFrames()
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, header := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":authority", *server},
		{":path", "/prkdb.v1.Kv/Exchange"}, {"content-type", "application/grpc"}, {"te", "trailers"}} {
		must(0, encoder.WriteField(hpack.HeaderField{Name: header[0], Value: header[1]}))
	}
	must(0, s.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: math.MaxInt32}))
	must(0, s.WriteWindowUpdate(0, math.MaxInt32-defaultWindow))
	must(0, s.WriteHeaders(http2.HeadersFrameParam{StreamID: streamID, BlockFragment: block.Bytes(), EndHeaders: true}))
	return s
}

// readFrame adds data to the reply, and answers the frames that need an answer.
func (s *stream) readFrame() {
	switch frame := must(s.ReadFrame()).(type) {
	case *http2.DataFrame:
		s.reply = append(s.reply, frame.Data()...)
		if s.received += len(frame.Data()); s.received > 1<<20 {
			must(0, s.WriteWindowUpdate(0, uint32(s.received)))
			must(0, s.WriteWindowUpdate(streamID, uint32(s.received)))
			s.received = 0
		}
	case *http2.SettingsFrame:
		if !frame.IsAck() {
			must(0, s.WriteSettingsAck())
		}
	case *http2.PingFrame:
		if !frame.IsAck() {
			must(0, s.WritePing(true, frame.Data))
		}
	case *http2.HeadersFrame:
		if frame.StreamEnded() {
			log.Fatalf("node at %s ended the call", *server)
		}
	case *http2.RSTStreamFrame, *http2.GoAwayFrame:
		log.Fatalf("node at %s ended the call: %v", *server, frame)
	}
}

// exchange sends the operation, and returns its result. An error ends the program.
func (s *stream) exchange(number protowire.Number) []byte {
	s.request = appendField(append(s.request[:0], 0, 0, 0, 0, 0), number, s.operation)
	binary.BigEndian.PutUint32(s.request[1:], uint32(len(s.request)-prefixBytes))
	must(0, s.WriteData(streamID, false, s.request))
	s.reply = s.reply[:0]
	for len(s.reply) < prefixBytes || len(s.reply) < prefixBytes+int(binary.BigEndian.Uint32(s.reply[1:])) {
		s.readFrame()
	}
	result := field(s.reply[prefixBytes:], number)
	if result == nil {
		log.Fatalf("node at %s answered %q", *server, s.reply[prefixBytes:])
	}
	return result
}

func (s *stream) put(key, value []byte) {
	s.operation = appendField(s.operation[:0], collectionField, []byte(*collection))
	s.operation = appendField(appendField(s.operation, putKeyField, key), putValueField, value)
	s.exchange(putField)
}

func (s *stream) get(key []byte) {
	s.operation = appendField(appendField(s.operation[:0], collectionField, []byte(*collection)), getKeyField, key)
	if field(s.exchange(getField), foundField) == nil {
		log.Fatalf("node at %s has no value for the key %s", *server, key)
	}
}

// together runs work on every stream at once, and waits for all.
func together(streams []*stream, work func(int, *stream)) {
	var callers sync.WaitGroup
	for i, s := range streams {
		callers.Go(func() { work(i, s) })
	}
	callers.Wait()
}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 || !slices.Contains([]string{"put", "get"}, os.Args[1]) {
		log.Fatal("usage: connections put|get -server ADDRESS -collection NAME [OPTION...]")
	}
	_ = flag.CommandLine.Parse(os.Args[2:])
	if *server == "" || *collection == "" || *clients < 1 || *keySpace < 1 || *valSize < 0 || *valSize > valueBytesMax {
		log.Fatal("give -server and -collection; -clients and -keyspace must be above 0, and -valsize from 0 to 8192")
	}
	value, keys := make([]byte, *valSize), make([][]byte, *keySpace)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	for i := range keys {
		keys[i] = fmt.Appendf(nil, "%016d", i)
	}
	streams := make([]*stream, *clients)
	for i := range streams {
		streams[i] = connect()
	}
	operation := func(s *stream, key []byte) { s.put(key, value) }
	if os.Args[1] == "get" {
		operation = (*stream).get
		together(streams, func(first int, s *stream) {
			for i := first; i < len(keys); i += len(streams) {
				s.put(keys[i], value)
			}
		})
	}
	times := make([][]time.Duration, *clients)
	begin := time.Now().Add(*warmup)
	together(streams, func(i int, s *stream) {
		for sent := time.Now(); sent.Sub(begin) < *duration; sent = time.Now() {
			operation(s, keys[rand.IntN(len(keys))])
			if sent.After(begin) {
				times[i] = append(times[i], time.Since(sent))
			}
		}
	})
	seconds, all := time.Since(begin).Seconds(), slices.Concat(times...)
	if len(all) == 0 {
		log.Fatal("no request was measured: give a longer -duration")
	}
	slices.Sort(all)
	fmt.Printf(`{"rate": %f, "p50_ms": %f, "p99_ms": %f}`+"\n", float64(len(all))/seconds,
		all[len(all)/2].Seconds()*1e3, all[len(all)*99/100].Seconds()*1e3)
}
