import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.TimeWindows;

/** Counts the words of the topic "words" by the minute, until stdin ends: Windows BOOTSTRAP STATE-DIRECTORY. */
class Windows {
    public static void main(String[] args) throws Exception {
        var config = new Properties();
        config.put("application.id", "windows");
        config.put("bootstrap.servers", args[0]);
        config.put("state.dir", args[1]);
        config.put("commit.interval.ms", 100);
        config.put("consumer.session.timeout.ms", 3000);
        config.put("consumer.heartbeat.interval.ms", 500);
        var builder = new StreamsBuilder();
        builder.stream("words", Consumed.with(Serdes.String(), Serdes.String()))
            .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
            .windowedBy(TimeWindows.ofSizeAndGrace(Duration.ofMinutes(1), Duration.ofHours(1)))
            .count()
            .toStream()
            .foreach((word, count) -> System.out.println("count " + word.key() + "@" + word.window().start() / 60_000 + " " + count));
        try (var streams = new KafkaStreams(builder.build(), config)) {
            streams.start();
            System.in.readAllBytes();
        }
    }
}
