import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;

/** The roles "burst" and "member". ../steady_crowd.go explains their events. */
public class SteadyCrowd extends Steady {
    int aborts;
    long due;

    void report(String what) {
        say(System.currentTimeMillis() + " " + what);
    }

    @Override
    void play() {
        try {
            if (role.equals("burst")) {
                bursts();
            } else {
                member();
            }
        } catch (RuntimeException e) {
            report("DEAD " + e + ": " + e.getCause());
            stopped = true;
        }
    }

    void pace() {
        long now = System.currentTimeMillis();
        due = Math.max(due + tick, now - tick);
        pause(Math.max(0, due - now));
    }

    void bursts() {
        connect();
        for (; !stopped; pace()) {
            if (!open) {
                producer.flush();
                report("IDLE " + next);
                while (!open && !stopped) pace();
            } else if (option.equals("transaction")) {
                commitTwoBursts();
                next += 2 * burst;
            } else {
                send(next, System.currentTimeMillis(), this::report);
                next += burst;
            }
        }
        producer.close();
    }

    void send(int first, long sent, Consumer<String> answer) {
        for (int n = first; n < first + burst; n++) {
            String value = name + " " + n + " " + aborts;
            producer.send(new ProducerRecord<>(topic, n / burst % partitions, null, value),
                (m, e) -> answer.accept(e == null ? "ACK " + value + " " + m.partition() + " " + m.offset() + " " + sent : "ERR " + e));
        }
    }

    @SuppressWarnings("removal")
    void commitTwoBursts() {
        for (long sent = System.currentTimeMillis(); ; aborts++) {
            var answers = new ConcurrentLinkedQueue<String>();
            producer.beginTransaction();
            try {
                send(next, sent, answers::add);
                pace();
                send(next + burst, sent, answers::add);
                if (patient) {
                    var offsets = Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(0));
                    producer.sendOffsetsToTransaction(offsets, new ConsumerGroupMetadata(name));
                }
                producer.commitTransaction();
                answers.forEach(this::report);
                return;
            } catch (KafkaException e) {
                report("ABORT " + e + ": " + e.getCause());
                producer.abortTransaction();
            }
        }
    }

    void member() {
        Properties p = plainSettings();
        p.put("auto.offset.reset", "earliest");
        p.put("isolation.level", "read_committed");
        if (patient) p.put("auto.commit.interval.ms", "500");
        try (KafkaConsumer<String, String> c = new KafkaConsumer<>(p)) {
            // Without a listener, the new protocol's client can take the partitions away in the middle of poll (docs/reference/clients.md).
            c.subscribe(List.of(topic), new ConsumerRebalanceListener() {
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}

                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}
            });
            while (!stopped) {
                try {
                    c.poll(Duration.ofMillis(500)).forEach(r -> report("GOT " + r.value() + " " + r.partition() + " " + r.offset()));
                } catch (KafkaException e) {
                    report("ERR " + e + ": " + e.getCause());
                    pace();
                }
            }
        }
    }
}
