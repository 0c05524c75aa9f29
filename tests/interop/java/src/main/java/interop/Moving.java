package interop;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * One round of an application that may have run its earlier rounds on another cluster: BOOTSTRAP ROUND PROTOCOL...
 *
 * <p>A transactional producer counts on in both partitions of the topic {@code java}. A group of each protocol must receive exactly the
 * numbers behind its last commit. It commits with leader epochs: at the end of partition 0, and inside a batch of partition 1.
 */
public final class Moving {
    private static final String TOPIC = "java";
    private static final int NUMBERS_A_ROUND = 100;
    /** By partition: the numbers that a group leaves for the next round. */
    private static final int[] UNREAD = {0, 30};

    public static void main(String[] arguments) {
        String bootstrap = arguments[0];
        int round = Integer.parseInt(arguments[1]);
        var strings = new StringSerializer();
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "transactional.id", TOPIC, "compression.type", "snappy");
        try (var producer = new KafkaProducer<>(settings, strings, strings)) {
            producer.initTransactions();
            send(producer, round);
            producer.abortTransaction();
            send(producer, round);
            producer.commitTransaction();
        }
        List.of(arguments).subList(2, arguments.length).forEach(protocol -> consume(bootstrap, round, protocol));
    }

    private static void send(KafkaProducer<String, String> producer, int round) {
        producer.beginTransaction();
        for (int number = round * NUMBERS_A_ROUND; number < (round + 1) * NUMBERS_A_ROUND; number++) {
            for (int partition = 0; partition < UNREAD.length; partition++) {
                producer.send(new ProducerRecord<>(TOPIC, partition, null, String.valueOf(number)));
            }
        }
        producer.flush();
    }

    /** The number at which a group begins a round. */
    private static int first(int round, int partition) {
        return Math.max(0, round * NUMBERS_A_ROUND - UNREAD[partition]);
    }

    private static void consume(String bootstrap, int round, String protocol) {
        // Without a reset, a missing offset or a truncation that the consumer suspects is an exception.
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", "java-" + protocol, "group.protocol", protocol,
            "isolation.level", "read_committed", "enable.auto.commit", false, "auto.offset.reset", round == 0 ? "earliest" : "none");
        var strings = new StringDeserializer();
        try (var consumer = new KafkaConsumer<>(settings, strings, strings)) {
            consumer.subscribe(List.of(TOPIC));
            int[] due = {first(round, 0), first(round, 1)};
            Map<TopicPartition, OffsetAndMetadata> reached = new HashMap<>();
            while (reached.size() < due.length) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    int partition = record.partition();
                    if (Integer.parseInt(record.value()) != due[partition]) {
                        throw new AssertionError(protocol + ": " + due[partition] + " is due, not " + record);
                    }
                    if (++due[partition] == first(round + 1, partition)) {
                        reached.put(new TopicPartition(TOPIC, partition), new OffsetAndMetadata(record.offset() + 1, record.leaderEpoch(), ""));
                    }
                }
            }
            consumer.commitSync(reached);
        }
    }

    private Moving() {}
}
