package interop;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * A Flink job that resumes from its last checkpoint, which it may have taken on another cluster: BOOTSTRAP DIRECTORY RECORDS.
 *
 * <p>It reads the topic {@code numbers} without a group, so only the checkpoint has its offsets. For each record it writes the value and
 * the times that it has seen it to {@code tallies}, exactly once. It is cancelled when it has read so many records.
 */
public final class Resuming {
    private static final AtomicInteger READ = new AtomicInteger();
    private static final AtomicInteger IDLE_CHECKPOINTS = new AtomicInteger();
    /** The first may have begun before the last record. The second has a transaction, which only its own cluster can commit. */
    private static final int IDLE_CHECKPOINTS_MIN = 3;

    public static void main(String[] args) {
        int code = 0;
        try {
            run(args[0], Path.of(args[1]), Integer.parseInt(args[2]));
        } catch (Throwable e) {
            e.printStackTrace();
            code = 1;
        }
        System.exit(code);
    }

    private static void run(String bootstrap, Path directory, int records) throws Exception {
        JobClient job = job(bootstrap, directory).executeAsync("tallies");
        var result = job.getJobExecutionResult();
        while (READ.get() < records || IDLE_CHECKPOINTS.get() < IDLE_CHECKPOINTS_MIN) {
            // Throws the failure of the job.
            result.getNow(null);
            Thread.sleep(50);
        }
        job.cancel().get();
        result.exceptionally(cancelled -> null).get();
    }

    private static StreamExecutionEnvironment job(String bootstrap, Path directory) throws Exception {
        Configuration configuration = new Configuration();
        configuration.setString("restart-strategy.type", "none");
        configuration.setString("execution.checkpointing.interval", "500 ms");
        configuration.setString("execution.checkpointing.dir", directory.toUri().toString());
        configuration.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        try (var files = Files.walk(directory)) {
            files.filter(file -> file.endsWith("_metadata")).findAny()
                .ifPresent(file -> configuration.setString("execution.state-recovery.path", file.toUri().toString()));
        }
        KafkaSource<String> source = KafkaSource.<String>builder()
            .setBootstrapServers(bootstrap)
            .setTopics("numbers")
            .setProperty("isolation.level", "read_committed")
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
            .setBootstrapServers(bootstrap)
            .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                .setTopic("tallies")
                .setValueSerializationSchema(new SimpleStringSchema())
                .build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("tallies")
            .setProperty("transaction.timeout.ms", "120000")
            .build();
        StreamExecutionEnvironment environment = StreamExecutionEnvironment.createLocalEnvironment(1, configuration);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "numbers").keyBy(value -> value).map(new Tally()).sinkTo(sink);
        return environment;
    }

    private static final class Tally extends RichMapFunction<String, String> implements CheckpointListener {
        private static final long serialVersionUID = 1;
        private transient ValueState<Integer> times;

        @Override
        public void open(OpenContext context) {
            times = getRuntimeContext().getState(new ValueStateDescriptor<>("times", Types.INT));
        }

        @Override
        public String map(String value) throws Exception {
            IDLE_CHECKPOINTS.set(0);
            READ.incrementAndGet();
            times.update(times.value() == null ? 1 : times.value() + 1);
            return value + " " + times.value();
        }

        @Override
        public void notifyCheckpointComplete(long id) {
            IDLE_CHECKPOINTS.incrementAndGet();
        }
    }
}
