import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;

/**
 * Counts the words of the topic "words" exactly once into the topic "counts", until stdin ends. The value "-WORD" deletes a count.
 * Usage: Counts BOOTSTRAP STATE-DIRECTORY
 */
class Counts {
    static String add(String word, String value, String count) {
        return value.startsWith("-") ? null : Integer.toString(Integer.parseInt(count) + 1);
    }

    public static void main(String[] args) throws Exception {
        var config = new Properties();
        config.put("application.id", "app");
        config.put("bootstrap.servers", args[0]);
        config.put("state.dir", args[1]);
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        config.put("repartition.purge.interval.ms", 200);
        config.put("topic.delete.retention.ms", "0");
        config.put("producer.transaction.timeout.ms", 60_000);
        config.put("consumer.session.timeout.ms", 3000);
        config.put("consumer.heartbeat.interval.ms", 500);
        var builder = new StreamsBuilder();
        builder.<String, String>stream("words")
            .groupBy((_, value) -> value.replace("-", ""), Grouped.as("words"))
            .aggregate(() -> "0", Counts::add, Materialized.as("store"))
            .toStream()
            .to("counts");
        try (var streams = new KafkaStreams(builder.build(), config)) {
            streams.setUncaughtExceptionHandler(error -> {
                error.printStackTrace();
                Runtime.getRuntime().halt(1);
                return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
            });
            streams.start();
            System.in.readAllBytes();
        }
    }
}
