import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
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

    String name, role, bootstrap, topic, group, option, mechanism, user, password, authority, transactionalId;
    volatile boolean stopped;
    boolean patient;
    int partitions, tick, burst, next;
    KafkaProducer<String, String> producer;

    interface Maker {
        Steady make(String role) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        obey(args, role -> {
            // These classes are compiled only for the current version of kafka-clients.
            String kind = Map.of("share", "SteadyShare", "burst", "SteadyCrowd", "member", "SteadyCrowd").getOrDefault(role, "Steady");
            return (Steady) Class.forName(kind).getConstructor().newInstance();
        });
    }

    static void obey(String[] args, Maker maker) throws Exception {
        input = new TopicPartition(args[1], 0);
        Map<String, Steady> clients = new HashMap<>();
        BufferedReader orders = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = orders.readLine()) != null; ) {
            String[] w = line.split(" ");
            if (w[0].equals("start")) {
                Steady c = maker.make(w[2]);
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
                c.transactionalId = w[11];
                c.partitions = Integer.parseInt(w[12]);
                c.tick = Integer.parseInt(w[13]);
                c.burst = Integer.parseInt(w[14]);
                c.next = Integer.parseInt(w[15]);
                c.patient = w[16].equals("true");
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
        String own = switch (role) {
            case "transact" -> option;
            case "produce", "pipeline" -> "send";
            case "repeat" -> "begin";
            default -> "offsets";
        };
        if (open || !step.equals(own)) return;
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
            case "repeat" -> repeat();
            case "transform" -> transform();
            case "read" -> read();
            case "plain" -> plain();
            case "pipeline" -> pipeline();
            default -> latest();
        }
    }

    Properties settings() {
        Properties p = new Properties();
        p.put("bootstrap.servers", bootstrap);
        if (!role.equals("repeat")) p.put("client.id", name);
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
        if (option.equals("not-idempotent")) p.put("enable.idempotence", "false");
        if (patient) p.putAll(Map.of("delivery.timeout.ms", "600000", "max.block.ms", "600000"));
        boolean transactional = role.startsWith("trans") || role.equals("repeat") || option.endsWith("transaction");
        if (transactional) p.put("transactional.id", transactionalId);
        KafkaProducer<String, String> made = new KafkaProducer<>(p, new StringSerializer(), new StringSerializer());
        try {
            if (transactional) made.initTransactions();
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

    void write(String n) {
        if (!role.equals("repeat")) {
            producer.send(new ProducerRecord<>(topic, n));
            return;
        }
        for (int i = next; i < next + 2; i++) producer.send(new ProducerRecord<>(topic, i % partitions, null, n));
    }

    boolean transaction(List<String> numbers, Runnable beforeCommit) {
        try {
            producer.beginTransaction();
            gate("send");
            for (String n : numbers) write(n);
            producer.flush();
            gate("offsets");
            beforeCommit.run();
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

    void repeat() {
        pause(tick);
        gate("begin");
        try {
            connect();
        } catch (KafkaException e) {
            say("REPLACED " + e);
            return;
        }
        if (transaction(List.of("" + next), () -> pause(tick))) next++;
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

    Properties plainSettings() {
        Properties p = settings();
        p.put("group.id", group);
        p.put("key.deserializer", StringDeserializer.class);
        p.put("value.deserializer", StringDeserializer.class);
        if (option.startsWith("kip848-")) p.put("group.protocol", "consumer");
        if (option.matches(".*(hand|never|offsets|transaction)")) p.put("enable.auto.commit", "false");
        if (option.contains("cooperative")) p.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
        if (option.contains("static")) p.put("group.instance.id", name);
        return p;
    }

    void plain() {
        try (KafkaConsumer<String, String> c = new KafkaConsumer<>(plainSettings())) {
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

    /** Takes a pipeline's record, and returns when its output is acknowledged. */
    void copy(ConsumerRecord<String, String> r) {
        say("GOT " + r.value());
        gate("send");
        try {
            producer.send(new ProducerRecord<>(topic, r.value())).get();
        } catch (InterruptedException | ExecutionException e) {
            throw new KafkaException(e);
        }
    }

    void pipeline() {
        connect();
        try (KafkaConsumer<String, String> c = new KafkaConsumer<>(plainSettings())) {
            c.subscribe(List.of(input.topic()));
            while (!stopped) {
                ConsumerRecords<String, String> records = c.poll(Duration.ofSeconds(1));
                if (option.endsWith("transaction")) {
                    copyInTransaction(c, records);
                    continue;
                }
                records.forEach(this::copy);
                if (option.endsWith("hand")) c.commitSync();
                if (option.endsWith("offsets")) c.commitSync(behind(records));
            }
        } finally {
            producer.close(Duration.ZERO);
            producer = null;
        }
    }

    static Map<TopicPartition, OffsetAndMetadata> behind(ConsumerRecords<String, String> records) {
        Map<TopicPartition, OffsetAndMetadata> next = new HashMap<>();
        for (ConsumerRecord<String, String> r : records) {
            next.put(new TopicPartition(r.topic(), r.partition()), new OffsetAndMetadata(r.offset() + 1));
        }
        return next;
    }

    void copyInTransaction(KafkaConsumer<String, String> c, ConsumerRecords<String, String> records) {
        if (records.isEmpty()) return;
        try {
            producer.beginTransaction();
            records.forEach(this::copy);
            producer.sendOffsetsToTransaction(behind(records), c.groupMetadata());
            producer.commitTransaction();
        } catch (KafkaException e) {
            producer.abortTransaction();
            c.committed(c.assignment()).forEach((partition, offset) -> {
                if (offset != null) c.seek(partition, offset);
            });
        }
    }

    void latest() {
        stopped = true;
        try (KafkaConsumer<String, String> c = consumer()) {
            say("END " + c.endOffsets(List.of(input)).get(input));
        }
    }
}
