package interop;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The Java producers of the mixed load of `tests/bench/compare`. Input, output and records are those of `librdkafka-mix producers`.
 */
final class Mix {
    private static final int KEYS = 100_000;
    private static final int UNACKNOWLEDGED_MAX = 20;

    private record MixProducer(KafkaProducer<String, byte[]> client, String topic, AtomicInteger unacknowledged) {}

    private final List<MixProducer> all = new ArrayList<>();
    private final SplittableRandom random = new SplittableRandom(2);
    private final AtomicLong acknowledged = new AtomicLong();
    private final AtomicLong failed = new AtomicLong();

    static void run(String bootstrap, String[] topics, int count) throws Exception {
        Mix mix = new Mix();
        Map<String, Object> config =
                Map.of("bootstrap.servers", bootstrap, "linger.ms", 5, "compression.type", "zstd", "metric.reporters", "");
        for (int number = 0; number < count; number++) {
            var client = new KafkaProducer<>(config, new StringSerializer(), new ByteArraySerializer());
            mix.all.add(new MixProducer(client, topics[number % topics.length], new AtomicInteger()));
        }
        mix.all.forEach(producer -> producer.client.partitionsFor(producer.topic));
        System.out.println("READY");
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            mix.once(Long.parseLong(words[0]), Long.parseLong(words[1]));
        }
        mix.all.forEach(producer -> producer.client.close(Duration.ZERO));
    }

    private void once(long rate, long seconds) throws InterruptedException {
        long begun = nowMicros();
        for (long record = 0; record < rate * seconds; record++) {
            long due = begun + record * 1_000_000 / rate;
            LockSupport.parkNanos((due - nowMicros()) * 1_000);
            send(all.get((int) (record % all.size())), due);
        }
        while (rate == 0 && nowMicros() < begun + seconds * 1_000_000) {
            for (MixProducer producer : all) {
                for (int count = producer.unacknowledged.get(); count < UNACKNOWLEDGED_MAX; count++) {
                    send(producer, nowMicros());
                }
            }
            Thread.sleep(5);
        }
        // A record fails after delivery.timeout.ms at the latest.
        while (all.stream().anyMatch(producer -> producer.unacknowledged.get() > 0)) {
            Thread.sleep(10);
        }
        System.out.println("{\"records\":" + acknowledged.getAndSet(0) + ",\"errors\":" + failed.getAndSet(0) + "}");
    }

    private void send(MixProducer producer, long dueMicros) {
        String user = "user-" + random.nextInt(KEYS);
        String item = Long.toHexString(random.nextLong());
        String text = "{\"user\":\"" + user + "\",\"event\":\"item_viewed\",\"item\":\"" + item + "\",\"page\":\"/items/" + item
                + "\",\"agent\":\"Mozilla/5.0 (X11; Linux x86_64)\",\"currency\":\"EUR\",\"cents\":" + random.nextInt(100_000) + "}";
        byte[] bytes = text.getBytes(StandardCharsets.UTF_8);
        byte[] value = ByteBuffer.allocate(Long.BYTES + bytes.length).putLong(dueMicros).put(bytes).array();
        producer.unacknowledged.incrementAndGet();
        producer.client.send(new ProducerRecord<>(producer.topic, user, value), (metadata, error) -> {
            (error == null ? acknowledged : failed).incrementAndGet();
            producer.unacknowledged.decrementAndGet();
        });
    }

    private static long nowMicros() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }
}
