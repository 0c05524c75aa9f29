package interop;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A transactional producer for tests/cases/clients/late_requests.rs.
 *
 * <pre>
 * two BOOTSTRAP NAME commit|abort REQUEST_TIMEOUT_MS   ends one transaction this way, and the next one the other way
 * load BOOTSTRAP TOPIC NAME END_FILE                   runs transactions until END_FILE exists
 * </pre>
 */
public final class Transfers {
    private static final int RECORDS = 3;
    private static final int ABORT_EVERY = 5;
    private static final long PAUSE_MS = 50;

    public static void main(String[] args) throws Exception {
        if (args[0].equals("two")) {
            two(args[1], args[2], args[3].equals("commit"), args[4]);
        } else {
            load(args[1], args[2], args[3], Path.of(args[4]));
        }
        System.out.println("DONE");
    }

    private static KafkaProducer<String, String> producer(String bootstrap, String name, Map<String, Object> more) {
        Map<String, Object> settings = new HashMap<>(more);
        settings.put("bootstrap.servers", bootstrap);
        settings.put("transactional.id", name);
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        return producer;
    }

    private static void end(KafkaProducer<String, String> producer, boolean commits) {
        if (commits) {
            producer.commitTransaction();
        } else {
            producer.abortTransaction();
        }
    }

    private static void two(String bootstrap, String name, boolean commitsFirst, String timeoutMs) throws Exception {
        try (var producer = producer(bootstrap, name, Map.of("request.timeout.ms", timeoutMs))) {
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(name + "-debits", "first")).get();
            end(producer, commitsFirst);

            producer.beginTransaction();
            for (String topic : List.of("-debits", "-credits")) {
                producer.send(new ProducerRecord<>(name + topic, "second")).get();
            }
            end(producer, !commitsFirst);
        }
    }

    private static void load(String bootstrap, String topic, String name, Path endFile) throws Exception {
        try (var producer = producer(bootstrap, name, Map.of())) {
            for (int number = 0; !Files.exists(endFile); number++) {
                producer.beginTransaction();
                for (int index = 0; index < RECORDS; index++) {
                    String value = number + "." + index;
                    producer.send(new ProducerRecord<>(topic, value, value));
                }
                producer.flush();
                sendOffset(producer, topic, name, number);
                boolean commits = number % ABORT_EVERY != 0;
                end(producer, commits);
                for (int index = 0; index < RECORDS; index++) {
                    System.out.println((commits ? "ACKED " : "ABORTED ") + number + "." + index);
                }
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    /** Client 2.1, with which this file is compiled too, lacks the only variant of the method that client 4 still has. */
    private static void sendOffset(KafkaProducer<String, String> producer, String topic, String group, long offset)
        throws ReflectiveOperationException {
        var offsets = Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(offset));
        Class<?> metadata = Class.forName("org.apache.kafka.clients.consumer.ConsumerGroupMetadata");
        KafkaProducer.class.getMethod("sendOffsetsToTransaction", Map.class, metadata)
            .invoke(producer, offsets, metadata.getConstructor(String.class).newInstance(group));
    }
}
