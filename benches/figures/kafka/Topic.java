// Creates or deletes a topic, for kafka.sh. Java runs it from this source.
import java.util.*;
import org.apache.kafka.clients.admin.*;

public class Topic {
    public static void main(String[] args) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", (Object) args[0]))) {
            if (args.length >= 5 && args[1].equals("create")) {
                Map<String, String> config = new HashMap<>();
                for (String setting : Arrays.asList(args).subList(5, args.length)) {
                    String[] parts = setting.split("=", 2);
                    config.put(parts[0], parts[1]);
                }
                NewTopic topic = new NewTopic(args[2], Integer.parseInt(args[3]), Short.parseShort(args[4]));
                admin.createTopics(List.of(topic.configs(config))).all().get();
            } else if (args.length == 3 && args[1].equals("delete")) {
                admin.deleteTopics(List.of(args[2])).all().get();
            } else {
                System.err.println("usage: kafka.sh topic create NAME PARTITIONS REPLICAS [CONFIG=VALUE...] | delete NAME");
                System.exit(2);
            }
        }
    }
}
