import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Repartitioned;
import org.apache.kafka.streams.processor.StandbyUpdateListener;
import org.apache.kafka.streams.processor.StateRestoreListener;
import org.apache.kafka.streams.processor.TaskId;
import org.apache.kafka.streams.processor.api.ContextualProcessor;
import org.apache.kafka.streams.processor.api.Record;
import org.apache.kafka.streams.state.KeyValueStore;
import org.apache.kafka.streams.state.Stores;

/** Counts numbers by their last digit, exactly once. ../applications.go explains the arguments and the output. */
public class StreamsJob {
    public static void main(String[] args) throws Exception {
        String id = args[0], in = args[1], out = args[2], dir = args[3];
        Properties p = new Properties();
        p.put("application.id", id);
        p.put("processing.guarantee", "exactly_once_v2");
        p.put("commit.interval.ms", 1000); // so a transaction is nearly always open
        p.put("producer.transaction.timeout.ms", 60000); // the default of 10 s is too short for a busy machine
        p.put("state.dir", dir + "/state");
        p.put("default.key.serde", Serdes.StringSerde.class);
        p.put("default.value.serde", Serdes.StringSerde.class);
        p.load(Files.newBufferedReader(Path.of(dir, "client.properties")));

        StreamsBuilder builder = new StreamsBuilder();
        var store = "rocksDB".equals(p.get("default.dsl.store")) ? Stores.persistentKeyValueStore("counts") : Stores.inMemoryKeyValueStore("counts");
        builder.addStateStore(Stores.keyValueStoreBuilder(store, Serdes.String(), Serdes.Long()));
        builder.<String, String>stream(in)
            .selectKey((key, number) -> number.substring(number.length() - 1))
            .repartition(Repartitioned.<String, String>as("digits").withNumberOfPartitions(2))
            .process(() -> new ContextualProcessor<String, String, String, String>() {
                @Override
                public void process(Record<String, String> r) {
                    KeyValueStore<String, Long> counts = context().getStateStore("counts");
                    Long before = counts.get(r.key());
                    long count = before == null ? 1 : before + 1;
                    counts.put(r.key(), count);
                    context().forward(r.withValue(r.value() + " " + count));
                }
            }, "counts")
            .to(out);

        KafkaStreams streams = new KafkaStreams(builder.build(), p);
        streams.setStateListener((now, was) -> {
            if (now == KafkaStreams.State.PENDING_ERROR) System.out.println("streams DIED");
            if (now.isRunningOrRebalancing()) System.out.println("streams " + now);
        });
        streams.setGlobalStateRestoreListener(new StateRestoreListener() {
            public void onRestoreStart(TopicPartition partition, String store, long from, long end) {}

            public void onBatchRestored(TopicPartition partition, String store, long last, long records) {
                if (records > 0) System.out.println("streams RESTORED " + records + " of " + partition);
            }

            public void onRestoreEnd(TopicPartition partition, String store, long records) {}
        });
        streams.setStandbyUpdateListener(new StandbyUpdateListener() {
            public void onUpdateStart(TopicPartition partition, String store, long from) {}

            public void onBatchLoaded(TopicPartition partition, String store, TaskId task, long last, long records, long end) {
                if (records > 0) System.out.println("streams RESTORED " + records + " of " + partition);
            }

            public void onUpdateSuspended(TopicPartition partition, String store, long offset, long end, SuspendReason why) {}
        });
        Runtime.getRuntime().addShutdownHook(new Thread(() ->
            streams.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP))));
        streams.start();
    }
}
