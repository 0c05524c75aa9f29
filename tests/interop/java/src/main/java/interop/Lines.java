package interop;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;

/** Sends each line of its input, "PARTITION VALUE", at once. Fails at the end if a record was not delivered. */
final class Lines {
    static void run(String bootstrap, String topic) throws Exception {
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        try (KafkaProducer<String, String> producer = Main.producer(bootstrap, Map.of("linger.ms", 0));
                BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8))) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ", 2);
                sent.add(producer.send(
                        new ProducerRecord<>(topic, Integer.valueOf(words[0]), null, words[1]),
                        (metadata, error) -> System.out.println((error == null ? "DELIVERED " : "FAILED ") + words[1])));
            }
            for (Future<RecordMetadata> one : sent) {
                one.get();
            }
        }
    }
}
