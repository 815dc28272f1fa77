import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The steady clients of kafka-clients in any version. ../steady.go explains the orders and the events. */
public class Steady extends Thread {
    static TopicPartition input;
    static volatile boolean open = true;

    String name, role, bootstrap, topic, group, option, mechanism, user, password, authority;
    volatile boolean stopped;
    int next;
    KafkaProducer<String, String> producer;

    public static void main(String[] args) throws Exception {
        input = new TopicPartition(args[1], 0);
        Map<String, Steady> clients = new HashMap<>();
        BufferedReader orders = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = orders.readLine()) != null; ) {
            String[] w = line.split(" ");
            if (w[0].equals("start")) {
                Steady c = w[2].equals("share") ? (Steady) Class.forName("SteadyShare").getConstructor().newInstance() : new Steady();
                c.name = w[1];
                c.role = w[2];
                c.bootstrap = w[3];
                c.topic = w[4];
                c.group = w[5];
                c.option = w[6];
                c.mechanism = w[7];
                c.user = w[8];
                c.password = w[9];
                c.authority = w[10];
                clients.put(c.name, c);
                c.start();
            } else if (w[0].equals("stop")) {
                clients.get(w[1]).stopped = true;
            } else {
                open = w[0].equals("open");
            }
        }
        System.exit(0);
    }

    void say(String what) {
        System.out.println(name + " " + what.replace('\n', ' '));
    }

    static void pause(long millis) {
        try {
            Thread.sleep(millis);
        } catch (InterruptedException e) {
            throw new IllegalStateException(e);
        }
    }

    void gate(String step) {
        if (open || !step.equals(role.equals("transact") ? option : role.equals("produce") ? "send" : "offsets")) return;
        say("WAITS");
        while (!open) pause(50);
    }

    @Override
    public void run() {
        while (!stopped) {
            try {
                play();
            } catch (RuntimeException e) {
                say("ERROR " + e);
                pause(1000);
            }
        }
        say("STOPPED");
    }

    void play() {
        switch (role) {
            case "produce" -> produce();
            case "transact" -> transact();
            case "transform" -> transform();
            case "read" -> read();
            case "plain" -> plain();
            default -> latest();
        }
    }

    Properties settings() {
        Properties p = new Properties();
        p.put("bootstrap.servers", bootstrap);
        p.put("client.id", name);
        if (!mechanism.equals("-")) {
            String module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            p.put("security.protocol", "SASL_PLAINTEXT");
            p.put("sasl.mechanism", mechanism);
            p.put("sasl.jaas.config", "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";".formatted(module, user, password));
        }
        if (!authority.equals("-")) p.putAll(Map.of("security.protocol", "SASL_SSL", "ssl.truststore.type", "PEM", "ssl.truststore.location", authority));
        return p;
    }

    void connect() {
        if (producer != null) return;
        Properties p = settings();
        if (option.equals("all")) p.put("acks", "all");
        if (option.equals("idempotent")) p.put("enable.idempotence", "true");
        if (!role.equals("produce")) p.put("transactional.id", name);
        KafkaProducer<String, String> made = new KafkaProducer<>(p, new StringSerializer(), new StringSerializer());
        try {
            if (!role.equals("produce")) made.initTransactions();
            producer = made;
        } finally {
            if (producer == null) made.close(Duration.ZERO);
        }
    }

    KafkaConsumer<String, String> consumer() {
        Properties p = settings();
        p.put("group.id", group);
        p.put("auto.offset.reset", "earliest");
        if (role.equals("transform")) p.putAll(Map.of("enable.auto.commit", "false", "isolation.level", "read_committed"));
        return new KafkaConsumer<>(p, new StringDeserializer(), new StringDeserializer());
    }

    String number() {
        say("SENT " + ++next);
        return "" + next;
    }

    void produce() {
        connect();
        gate("send");
        String n = number();
        producer.send(new ProducerRecord<>(topic, n), (where, e) -> say(e == null ? "ACKED " + n : "FAILED " + n + " " + e));
        pause(1000);
    }

    boolean transaction(List<String> numbers, Runnable sendOffsets) {
        try {
            producer.beginTransaction();
            gate("send");
            for (String n : numbers) producer.send(new ProducerRecord<>(topic, n));
            producer.flush();
            gate("offsets");
            sendOffsets.run();
            gate("commit");
            producer.commitTransaction();
        } catch (KafkaException | IllegalStateException e) {
            for (String n : numbers) say("FAILED " + n + " " + e + (e.getCause() == null ? "" : ": " + e.getCause()));
            try {
                producer.abortTransaction();
            } catch (KafkaException | IllegalStateException fatal) {
                say("REPLACED " + fatal);
                producer.close(Duration.ZERO);
                producer = null;
            }
            return false;
        }
        for (String n : numbers) say("ACKED " + n);
        return true;
    }

    void transact() {
        connect();
        transaction(List.of(number()), () -> {});
        pause(2000);
    }

    void transform() {
        connect(); // first, so that its predecessor's transaction has ended
        try (KafkaConsumer<String, String> c = consumer()) {
            c.subscribe(List.of(input.topic()));
            while (!stopped) {
                List<ConsumerRecord<String, String>> records = c.poll(Duration.ofSeconds(1)).records(input);
                if (records.isEmpty()) continue;
                List<String> numbers = new ArrayList<>();
                for (ConsumerRecord<String, String> r : records) {
                    say("SENT " + r.value());
                    numbers.add(r.value());
                }
                OffsetAndMetadata end = new OffsetAndMetadata(records.get(records.size() - 1).offset() + 1);
                if (!transaction(numbers, () -> producer.sendOffsetsToTransaction(Map.of(input, end), c.groupMetadata()))) return;
                pause(2000);
            }
        }
    }

    void read() {
        try (KafkaConsumer<String, String> c = consumer()) {
            c.subscribe(List.of(input.topic()));
            while (!stopped) for (ConsumerRecord<String, String> r : c.poll(Duration.ofSeconds(1))) say("GOT " + r.value());
        }
    }

    void plain() {
        Properties p = settings();
        p.put("group.id", group);
        if (option.startsWith("kip848-")) p.put("group.protocol", "consumer");
        if (option.endsWith("hand") || option.endsWith("never")) p.put("enable.auto.commit", "false");
        if (option.equals("cooperative")) p.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
        if (option.endsWith("static")) p.put("group.instance.id", name);
        try (KafkaConsumer<String, String> c = new KafkaConsumer<>(p, new StringDeserializer(), new StringDeserializer())) {
            c.subscribe(List.of(input.topic()), new ConsumerRebalanceListener() {
                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    say("ASSIGNED");
                }
            });
            while (!stopped) {
                for (ConsumerRecord<String, String> r : c.poll(Duration.ofSeconds(1))) say("GOT " + r.value());
                if (option.endsWith("hand")) c.commitSync();
            }
        }
    }

    void latest() {
        stopped = true;
        try (KafkaConsumer<String, String> c = consumer()) {
            say("END " + c.endOffsets(List.of(input)).get(input));
        }
    }
}
