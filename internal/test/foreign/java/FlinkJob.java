import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import sun.misc.Signal;

/**
 * Counts numbers by their last digit, exactly once, in a mini cluster. A fifth argument names the checkpoint to begin
 * from. ../applications.go explains the others and the output.
 */
public class FlinkJob {
    public static void main(String[] args) throws Exception {
        String id = args[0], in = args[1], out = args[2], dir = args[3];
        Properties client = new Properties();
        client.load(Files.newBufferedReader(Path.of(dir, "client.properties")));
        String checkpoints = Path.of(dir, "checkpoints").toUri().toString();
        Configuration c = new Configuration();
        c.setString("execution.checkpointing.interval", "2s");
        c.setString("execution.checkpointing.dir", checkpoints);
        c.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        c.setString("execution.checkpointing.num-retained", "100");
        c.setString("taskmanager.memory.network.min", "8m");
        c.setString("taskmanager.memory.network.max", "8m");
        c.setString("taskmanager.memory.managed.size", "8m");
        for (String key : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host"}) c.setString(key, "127.0.0.1");
        if (args.length > 4) c.setString("execution.state-recovery.path", Path.of(args[4]).toUri().toString());

        KafkaSource<String> source = KafkaSource.<String>builder()
            .setProperties(client)
            .setProperty("isolation.level", "read_committed")
            .setTopics(in)
            .setGroupId(id)
            .setStartingOffsets(OffsetsInitializer.earliest())
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
            .setKafkaProducerConfig(client)
            .setProperty("transaction.timeout.ms", "900000") // Flink's default of an hour is above the brokers' limit
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix(id)
            .setRecordSerializer(KafkaRecordSerializationSchema.builder().setTopic(out).setValueSerializationSchema(new SimpleStringSchema()).build())
            .build();
        // A checkpoint needs the transactions of both subtasks.
        StreamExecutionEnvironment env = StreamExecutionEnvironment.createLocalEnvironment(2, c);
        env.fromSource(source, WatermarkStrategy.noWatermarks(), "in").uid("in").setParallelism(1)
            .keyBy(number -> number.substring(number.length() - 1))
            .map(new Count()).uid("count")
            .sinkTo(sink).uid("out");

        JobClient job = env.executeAsync(id);
        // A shutdown hook would race with Flink's own.
        Signal.handle(new Signal("TERM"), signal -> job.stopWithSavepoint(false, checkpoints, SavepointFormatType.CANONICAL)
            .whenComplete((path, failure) -> {
                if (failure != null) failure.printStackTrace();
                System.exit(failure == null ? 0 : 1);
            }));
        try {
            job.getJobExecutionResult().get();
        } catch (Exception e) {
            System.out.println("flink DIED " + e);
        }
        Thread.currentThread().join();
    }

    static class Count extends RichMapFunction<String, String> {
        transient ValueState<Long> counted;

        @Override
        public void open(OpenContext context) {
            counted = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Long.class));
            var task = getRuntimeContext().getTaskInfo();
            if (task.getAttemptNumber() > 0 && task.getIndexOfThisSubtask() == 0) System.out.println("flink RESTARTED");
        }

        @Override
        public String map(String number) throws Exception {
            long count = counted.value() == null ? 1 : counted.value() + 1;
            counted.update(count);
            return number + " " + count;
        }
    }
}
