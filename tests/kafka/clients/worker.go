// The franz-go worker of test_failover.py: worker BOOTSTRAP TOPIC.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func connect(options ...kgo.Opt) *kgo.Client {
	seeds := kgo.SeedBrokers(strings.Split(os.Args[1], ",")...)
	client, err := kgo.NewClient(append(options, seeds, kgo.MetadataMinAge(250*time.Millisecond))...)
	if err != nil {
		panic(err)
	}
	return client
}

func consume(topic string) {
	client := connect(kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic),
		kgo.AutoCommitInterval(2*time.Second), kgo.HeartbeatInterval(500*time.Millisecond))
	for {
		client.PollFetches(context.Background()).EachRecord(func(record *kgo.Record) {
			fmt.Println("read", record.Partition, record.Offset, string(record.Value))
		})
	}
}

func main() {
	topic := os.Args[2]
	go consume(topic)
	go consume(topic)
	var stop atomic.Bool
	go func() {
		fmt.Scanln()
		stop.Store(true)
	}()
	producer, count := connect(kgo.RecordPartitioner(kgo.ManualPartitioner())), int32(0)
	for ; !stop.Load(); count++ {
		record := &kgo.Record{Topic: topic, Partition: count % 3, Value: fmt.Append(nil, count)}
		producer.Produce(context.Background(), record, func(record *kgo.Record, err error) {
			if err != nil {
				fmt.Println("failed", err)
			} else {
				fmt.Println("acked", string(record.Value))
			}
		})
		time.Sleep(10 * time.Millisecond)
	}
	producer.Flush(context.Background())
	fmt.Println("sent", count)
	select {}
}
