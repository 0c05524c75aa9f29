package interop;

import java.nio.ByteBuffer;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The Java producer of the steady load of `tests/bench/compare`, with default settings. Its records are those of `sat pace`.
 *
 * <pre>interop.Pace BOOTSTRAP TOPIC RATE RECORDS RECORD_BYTES</pre>
 */
public final class Pace {
    public static void main(String[] args) throws Exception {
        if (args.length != 5) {
            System.err.println("interop.Pace BOOTSTRAP TOPIC RATE RECORDS RECORD_BYTES");
            System.exit(2);
        }
        String topic = args[1];
        long rate = Long.parseLong(args[2]);
        long records = Long.parseLong(args[3]);
        byte[] value = new byte[Integer.parseInt(args[4])];
        new SplittableRandom(1).nextBytes(value);
        var failure = new AtomicReference<Exception>();
        Map<String, Object> config = Map.of("bootstrap.servers", args[0]);
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.partitionsFor(topic);
            long begun = nowMicros();
            for (long number = 0; number < records && failure.get() == null; number++) {
                long due = begun + number * 1_000_000 / rate;
                for (long now = nowMicros(); now < due; now = nowMicros()) {
                    LockSupport.parkNanos((due - now) * 1_000);
                }
                // `send` copies the value before it returns.
                ByteBuffer.wrap(value).putLong(due).putLong(number);
                producer.send(new ProducerRecord<>(topic, value), (metadata, error) -> failure.compareAndSet(null, error));
            }
        }
        if (failure.get() != null) {
            throw failure.get();
        }
    }

    private static long nowMicros() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }
}
