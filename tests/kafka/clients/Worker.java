import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The Java worker of test_failover.py: Worker BOOTSTRAP TOPIC PROTOCOL MEMBERS. */
class Worker {
    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> System.out.println("failed " + error));
        String topic = args[1];
        Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", args[0], "group.id", topic,
            "group.protocol", args[2], "auto.offset.reset", "earliest", "auto.commit.interval.ms", 2000));
        if (args[2].equals("classic")) {
            config.put("heartbeat.interval.ms", 500);
        }
        for (int member = 0; member < Integer.parseInt(args[3]); member++) {
            String name = "owner " + member;
            new Thread(() -> consume(config, topic, name)).start();
        }
        int count = 0;
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (; System.in.available() == 0; count++) {
                String value = Integer.toString(count);
                producer.send(new ProducerRecord<>(topic, count % 3, null, value),
                    (done, error) -> System.out.println(error == null ? "acked " + value : "failed " + error));
                Thread.sleep(10);
            }
        }
        System.out.println("sent " + count);
    }

    static void consume(Map<String, Object> config, String topic, String name) {
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                partitions.forEach(one -> System.out.println(name + " takes " + one.partition()));
            }

            public void onPartitionsLost(Collection<TopicPartition> partitions) {
                partitions.forEach(one -> System.out.println(name + " loses " + one.partition()));
            }

            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                partitions.forEach(one -> System.out.println(name + " releases " + one.partition()));
            }
        });
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                System.out.println("read " + record.partition() + " " + record.offset() + " " + record.value());
            }
        }
    }
}
