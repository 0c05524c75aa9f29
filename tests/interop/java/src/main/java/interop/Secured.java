package interop;

import java.io.Reader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.SaslAuthenticationException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Logs in to a secured cluster with each of several client.properties, and produces and consumes after each login:
 * {@code TOPIC FILE...}. It prints {@code login N accepted} or {@code login N refused} for each; the latter only for a
 * {@link SaslAuthenticationException}. Any other error ends it.
 */
public final class Secured {
    public static void main(String[] args) throws Exception {
        for (int number = 0; number < args.length - 1; number++) {
            Properties settings = new Properties();
            try (Reader file = Files.newBufferedReader(Path.of(args[number + 1]))) {
                settings.load(file);
            }
            try {
                roundTrip(settings, args[0]);
                System.out.println("login " + number + " accepted");
            } catch (ExecutionException e) {
                if (!(e.getCause() instanceof SaslAuthenticationException)) {
                    throw e;
                }
                System.out.println("login " + number + " refused");
            }
        }
    }

    private static void roundTrip(Properties settings, String topic) throws Exception {
        String value = UUID.randomUUID().toString();
        long offset;
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            offset = producer.send(new ProducerRecord<>(topic, 0, null, value)).get().offset();
        }
        settings.put("fetch.max.wait.ms", "50");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            TopicPartition partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, offset);
            var records = consumer.poll(Duration.ofMillis(Main.LIMIT_MS)).records(partition);
            Main.check(!records.isEmpty() && records.get(0).value().equals(value), "produced " + value + ", consumed " + records);
        }
    }
}
