package interop;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A consumer for tests/cases/clients/rereading.rs, which describes what it does and prints.
 *
 * <pre>
 * BOOTSTRAP TOPIC GROUP GO_FILE
 * </pre>
 */
public final class Reread {
    public static void main(String[] args) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", args[0],
            "group.id", args[2],
            "auto.offset.reset", "earliest",
            "enable.auto.commit", "false",
            "isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(args[1]));
            while (!hasReadLast(consumer)) {}
            consumer.commitSync();
            System.out.println("WAITING");
            while (!Files.exists(Path.of(args[3]))) {
                hasReadLast(consumer);
            }

            var partition = new TopicPartition(args[1], 0);
            // Kafka Streams and Connect read a topic until this holds, also if its last offsets have no records.
            while (consumer.position(partition) < consumer.endOffsets(List.of(partition)).get(partition)) {
                hasReadLast(consumer);
            }
            consumer.seek(partition, 0);
            consumer.commitSync();
            while (!hasReadLast(consumer)) {}
        }
    }

    private static boolean hasReadLast(KafkaConsumer<String, String> consumer) {
        boolean hasLast = false;
        for (var record : consumer.poll(Duration.ofMillis(100))) {
            System.out.println("READ " + record.value());
            hasLast |= record.value().equals("last");
        }
        return hasLast;
    }
}
