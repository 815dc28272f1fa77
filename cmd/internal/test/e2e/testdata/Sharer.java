import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A member of a share group: BOOTSTRAP GROUP TOPIC. It prints each delivery, does what the record's value asks for, and
 * ends with the first exception.
 */
public class Sharer {
    public static void main(String[] args) {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "group.id", args[1], "share.acknowledgement.mode", "explicit");
        Set<String> renewed = new HashSet<>();
        try (KafkaShareConsumer<String, String> k = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            k.subscribe(List.of(args[2]));
            while (true) {
                for (ConsumerRecord<String, String> r : k.poll(Duration.ofMillis(200))) {
                    short count = r.deliveryCount().orElseThrow();
                    if (r.value().endsWith("renew") && renewed.add(r.value())) {
                        k.acknowledge(r, AcknowledgeType.RENEW); // a later poll returns it again
                        continue;
                    }
                    System.out.println("got " + r.partition() + " " + r.offset() + " " + count + " " + r.value());
                    boolean release = r.value().endsWith("release") && count == 1;
                    k.acknowledge(r, release ? AcknowledgeType.RELEASE : r.value().endsWith("reject") ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT);
                }
            }
        }
    }
}
