package interop;

import static interop.Main.fails;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.errors.UnsupportedVersionException;

/** What brokers do not serve yet is said at once and by name, to whoever asks: no client waits for it. */
final class NotServed {
    static void run(String bootstrap) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            admin.createTopics(List.of(new NewTopic("t", 1, (short) 1))).all().get();
            for (Map.Entry<String, KafkaFuture<?>> each : byVersion(admin).entrySet()) {
                fails(UnsupportedVersionException.class, each.getKey(), each.getValue());
            }
        }
        System.out.println("OK");
    }

    private static Map<String, KafkaFuture<?>> byVersion(Admin admin) {
        Map<String, KafkaFuture<?>> asked = new LinkedHashMap<>();
        asked.put("describeShareGroups", admin.describeShareGroups(List.of("g")).all());
        asked.put("describeStreamsGroups", admin.describeStreamsGroups(List.of("g")).all());
        return asked;
    }

    private NotServed() {}
}
