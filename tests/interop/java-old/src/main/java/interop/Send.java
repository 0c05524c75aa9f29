package interop;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.stream.Stream;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer for tests/cases/clients/differences.rs, which describes what it does and prints.
 *
 * <pre>
 * BOOTSTRAP TOPIC FILE
 * </pre>
 */
public final class Send {
    public static void main(String[] args) throws Exception {
        Map<String, Object> settings =
            Map.of("bootstrap.servers", args[0], "client.id", args[1], "enable.idempotence", "true");
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (String line : Files.readAllLines(Path.of(args[2]))) {
                var records = Stream.of(line.split(" ")).map(value -> new ProducerRecord<String, String>(args[1], value));
                for (var outcome : records.map(producer::send).toList()) {
                    try {
                        outcome.get();
                        System.out.println("ACKED");
                    } catch (ExecutionException error) {
                        System.out.println("FAILED " + error.getCause());
                    }
                }
            }
        }
    }
}
