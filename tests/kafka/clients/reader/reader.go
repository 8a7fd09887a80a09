// The Go readers of test_gaps.py, which print the values of a topic: reader BOOTSTRAP TOPIC GROUP.
// The name of the group selects the client.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

var brokers, topic, group = os.Args[1:2], os.Args[2], os.Args[3]

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func withKafkaGo(level kafka.IsolationLevel) {
	settings := kafka.ReaderConfig{Brokers: brokers, Topic: topic, GroupID: group, MaxWait: 200 * time.Millisecond, IsolationLevel: level}
	reader := kafka.NewReader(settings)
	for {
		fmt.Println(string(must(reader.ReadMessage(context.Background())).Value))
	}
}

func withFranzGo() {
	client := must(kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic)))
	for {
		client.PollFetches(context.Background()).EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	}
}

func withSarama(version sarama.KafkaVersion) {
	config := sarama.NewConfig()
	config.Version = version
	consumer := must(sarama.NewConsumer(brokers, config))
	for _, partition := range must(consumer.Partitions(topic)) {
		messages := must(consumer.ConsumePartition(topic, partition, sarama.OffsetOldest)).Messages()
		go func() {
			for message := range messages {
				fmt.Println(string(message.Value))
			}
		}()
	}
	select {}
}

func main() {
	switch group {
	case "kafka-go":
		withKafkaGo(kafka.ReadUncommitted)
	case "kafka-go-committed":
		withKafkaGo(kafka.ReadCommitted)
	case "franz-go":
		withFranzGo()
	case "sarama":
		withSarama(sarama.MaxVersion)
	case "sarama-2.1":
		withSarama(sarama.V2_1_0_0)
	}
}
