package interop;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/** Starts the image that the argument names with each Kafka module, and runs a transaction and a group against it. */
public final class Main {
    @SuppressWarnings("deprecation")
    public static void main(String[] arguments) throws Exception {
        DockerImageName image = DockerImageName.parse(arguments[0]);
        DockerImageName apache = image.asCompatibleSubstituteFor("apache/kafka");
        DockerImageName confluent = image.asCompatibleSubstituteFor("confluentinc/cp-kafka");
        check("apache", new KafkaContainer(apache), KafkaContainer::getBootstrapServers);
        check("confluent", new ConfluentKafkaContainer(confluent), ConfluentKafkaContainer::getBootstrapServers);
        check("zookeeper", new org.testcontainers.containers.KafkaContainer(confluent), it -> it.getBootstrapServers());
        // This module compares the tag with Confluent's versions.
        var kraft = new org.testcontainers.containers.KafkaContainer(confluent.withTag("8.0.0")).withKraft();
        check("kraft", kraft, it -> it.getBootstrapServers());
    }

    private static <C extends GenericContainer<?>> void check(String name, C container, Function<C, String> address)
            throws Exception {
        try (container) {
            container.start();
            String servers = address.apply(container);
            write(servers);
            List<String> read = read(servers);
            if (!read.equals(List.of("committed"))) {
                throw new AssertionError(name + " read " + read + "\n" + container.getLogs());
            }
            System.out.println("passed: " + name);
        }
    }

    private static void write(String servers) throws Exception {
        try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", servers))) {
            admin.createTopics(List.of(new NewTopic("orders", 1, (short) 1))).all().get();
        }
        Map<String, Object> config = Map.of("bootstrap.servers", servers, "transactional.id", "writer");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("orders", "aborted")).get();
            producer.abortTransaction();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("orders", "committed"));
            producer.commitTransaction();
        }
    }

    private static List<String> read(String servers) {
        Map<String, Object> config = Map.of("bootstrap.servers", servers, "group.id", "readers",
                "auto.offset.reset", "earliest", "isolation.level", "read_committed");
        List<String> values = new ArrayList<>();
        Instant deadline = Instant.now().plusSeconds(120);
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            while (values.isEmpty() && Instant.now().isBefore(deadline)) {
                consumer.poll(Duration.ofMillis(200)).forEach(record -> values.add(record.value()));
            }
            consumer.commitSync();
        }
        return values;
    }
}
