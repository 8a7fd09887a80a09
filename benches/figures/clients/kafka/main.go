// Command kafka loads a server of Kafka's protocol through franz-go, and prints one line of JSON.
//
//	kafka create|load|delete -servers ADDRESSES -topic NAME [OPTION...]
//
// A load produces for a while. With -rate or -follow it reads meanwhile, with -one-by-one never, and otherwise afterwards.
package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sys/unix"
)

var (
	bootstrap  = flag.String("servers", "", "addresses of the servers, with commas")
	topic      = flag.String("topic", "", "name of the topic")
	pids       = flag.String("pids", "", "process ids of the servers, with commas")
	partitions = flag.Int("partitions", 1, "partitions of the topic; with several, records have keys")
	replicas   = flag.Int("replicas", -1, "replicas of the new topic; -1 is the server's default")
	unsynced   = flag.Bool("unsynced", false, "create a topic that Apache Kafka does not sync")
	producers  = flag.Int("producers", 1, "producers, each with connections of its own")
	size       = flag.Int("size", 100, "bytes of a value, at least 8")
	rate       = flag.Int("rate", 0, "records a second of all producers; 0 is as many as possible")
	oneByOne   = flag.Bool("one-by-one", false, "each producer waits for its record's answer")
	follow     = flag.Bool("follow", false, "a consumer reads during the load, which ends when it has every record")
	linger     = flag.Duration("linger", 5*time.Millisecond, "how long a producer collects a batch")
	duration   = flag.Duration("duration", 4*time.Second, "how long to produce")
)

// With -follow, the producers pause while the consumer is this many bytes behind the acknowledged records.
const maxLagBytes = 128 << 20

// consumed counts the records that the consumer has received.
var consumed atomic.Int64

// samples collects times in milliseconds.
type samples struct {
	sync.Mutex
	values []float64
}

func (s *samples) add(d time.Duration) {
	s.Lock()
	s.values = append(s.values, d.Seconds()*1e3)
	s.Unlock()
}

func (s *samples) quantile(q float64) float64 {
	if len(s.values) == 0 {
		return 0
	}
	slices.Sort(s.values)
	return s.values[int(q*float64(len(s.values)-1))]
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(options ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(*bootstrap, ",")...))...))
}

// serverSeconds returns the processor time that the servers have used.
func serverSeconds() (sum float64) {
	for pid := range strings.SplitSeq(*pids, ",") {
		// Linux derives the id of a process's CPU clock from its process id.
		clock := int32(^must(strconv.Atoi(pid))<<3 | 2)
		var used unix.Timespec
		must(0, unix.ClockGettime(clock, &used))
		sum += float64(used.Nano()) / 1e9
	}
	return sum
}

// newProducer connects, and finds the partitions' leaders with records that are too short to be counted.
func newProducer() *kgo.Client {
	client := connect(kgo.DefaultProduceTopic(*topic), kgo.ProducerLinger(*linger), kgo.UnknownTopicRetries(-1),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MaxBufferedRecords(max(16<<20 / *size, 1)))
	var records []*kgo.Record
	for n := range 2 * *partitions {
		records = append(records, kgo.KeyStringRecord(strconv.Itoa(n), "first"))
	}
	must(0, client.ProduceSync(context.Background(), records...).FirstErr())
	return client
}

// produce sends until the end. A value begins with the time at which it was due.
func produce(client *kgo.Client, start, end time.Time, acked *atomic.Int64, delays *samples) {
	ctx := context.Background()
	filling := make([]byte, *size)
	must(rand.Read(filling))
	var arena []byte
	due := start
	for n := 0; ; n++ {
		if *rate > 0 {
			due = start.Add(time.Duration(n) * time.Duration(*producers) * time.Second / time.Duration(*rate))
			time.Sleep(time.Until(due))
		} else if *oneByOne || n%64 == 0 {
			for *follow && (acked.Load()-consumed.Load())*int64(*size) > maxLagBytes {
				time.Sleep(time.Millisecond)
			}
			due = time.Now()
		}
		if due.After(end) {
			break
		}
		if len(arena) < *size {
			arena = make([]byte, 256**size)
		}
		value := arena[:*size:*size]
		arena = arena[*size:]
		copy(value, filling)
		binary.BigEndian.PutUint64(value, uint64(due.UnixNano()))
		record := &kgo.Record{Value: value}
		if *partitions > 1 {
			record.Key = strconv.AppendInt(nil, int64(n), 10)
		}
		if *oneByOne {
			must(0, client.ProduceSync(ctx, record).FirstErr())
			acked.Add(1)
			delays.add(time.Since(due))
			continue
		}
		client.Produce(ctx, record, func(r *kgo.Record, err error) {
			must(0, err)
			acked.Add(1)
		})
	}
	must(0, client.Flush(ctx))
}

func age(r *kgo.Record) time.Duration {
	return time.Since(time.Unix(0, int64(binary.BigEndian.Uint64(r.Value))))
}

// consume reads until it has as many records as wanted says, which may be set later.
func consume(wanted *atomic.Int64, delays *samples) {
	client := connect(kgo.ConsumeTopics(*topic), kgo.FetchMaxWait(500*time.Millisecond))
	defer client.Close()
	deadline := time.Now().Add(*duration + 2*time.Minute)
	for got := int64(0); got < wanted.Load(); {
		if time.Now().After(deadline) {
			log.Fatalf("read %d of %d records", got, wanted.Load())
		}
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		client.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			if len(r.Value) == *size {
				if got++; delays != nil {
					delays.add(age(r))
				}
			}
		})
		cancel()
		consumed.Store(got)
	}
}

func load() map[string]float64 {
	var writers, reader sync.WaitGroup
	clients := make([]*kgo.Client, *producers)
	for i := range clients {
		writers.Go(func() { clients[i] = newProducer() })
	}
	writers.Wait()

	var acked, wanted atomic.Int64
	var delays samples
	wanted.Store(math.MaxInt64)
	if *rate > 0 || *follow {
		ages := &delays
		if *follow {
			ages = nil
		}
		reader.Go(func() { consume(&wanted, ages) })
		time.Sleep(time.Second) // The reader finds the partitions.
	}
	used, start := serverSeconds(), time.Now()
	for _, client := range clients {
		writers.Go(func() { produce(client, start, start.Add(*duration), &acked, &delays) })
	}
	writers.Wait()
	wanted.Store(acked.Load())
	for *follow && consumed.Load() < wanted.Load() {
		time.Sleep(time.Millisecond)
	}
	seconds := time.Since(start).Seconds()
	used = serverSeconds() - used
	reader.Wait()

	gigabytes := float64(acked.Load()) * float64(*size) / 1e9
	p50, p99 := delays.quantile(.5), delays.quantile(.99)
	if *oneByOne {
		return map[string]float64{"rate": float64(acked.Load()) / seconds, "p50_ms": p50, "p99_ms": p99}
	}
	if *rate > 0 {
		return map[string]float64{"mb_s": gigabytes * 1e3 / seconds, "p50_ms": p50, "p99_ms": p99}
	}
	result := map[string]float64{"mb_s": gigabytes * 1e3 / seconds, "cpu_s_gb": used / gigabytes}
	if *follow {
		return result
	}
	used, start = serverSeconds(), time.Now()
	consume(&wanted, nil)
	result["read_mb_s"] = gigabytes * 1e3 / time.Since(start).Seconds()
	result["read_cpu_s_gb"] = (serverSeconds() - used) / gigabytes
	return result
}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("usage: kafka create|load|delete -servers ADDRESSES -topic NAME [OPTION...]")
	}
	_ = flag.CommandLine.Parse(os.Args[2:])
	if *bootstrap == "" || *topic == "" || *size < 8 {
		log.Fatal("give -servers, -topic, and a -size of at least 8")
	}
	ctx := context.Background()
	switch os.Args[1] {
	case "create":
		settings := map[string]*string{}
		if *unsynced {
			settings["flush.messages"] = new(strconv.Itoa(math.MaxInt64))
		}
		must(kadm.NewClient(connect()).CreateTopic(ctx, int32(*partitions), int16(*replicas), settings, *topic))
	case "load":
		fmt.Println(string(must(json.Marshal(load()))))
	case "delete":
		must(kadm.NewClient(connect()).DeleteTopic(ctx, *topic))
	default:
		log.Fatalf("there is no command %q: use create, load or delete", os.Args[1])
	}
}
