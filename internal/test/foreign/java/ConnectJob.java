import java.net.HttpURLConnection;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.connect.cli.ConnectDistributed;
import org.apache.kafka.connect.errors.NotFoundException;
import org.apache.kafka.connect.runtime.Connect;
import sun.misc.Signal;

/**
 * Two workers of one Connect cluster. FileStreamSink writes a topic to a file, and FileStreamSource writes that file to
 * another topic, exactly once. ../applications.go explains the arguments and the output.
 */
public class ConnectJob {
    public static void main(String[] args) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.log.org.apache.kafka.connect.runtime.distributed.WorkerCoordinator", "info");
        String id = args[0], in = args[1], out = args[2], dir = args[3];
        Properties client = new Properties();
        client.load(Files.newBufferedReader(Path.of(dir, "client.properties")));
        Map<String, String> p = new HashMap<>();
        p.put("group.id", id);
        p.put("plugin.discovery", "service_load");
        p.put("listeners", "http://127.0.0.1:0");
        p.put("exactly.once.source.support", "enabled");
        p.put("offset.flush.interval.ms", "1000");
        p.put("task.shutdown.graceful.timeout.ms", "20000");
        p.put("offset.storage.partitions", "1");
        p.put("status.storage.partitions", "1");
        for (String part : List.of("key", "value")) p.put(part + ".converter", "org.apache.kafka.connect.storage.StringConverter");
        for (String kind : List.of("config", "offset", "status")) {
            p.put(kind + ".storage.topic", id + "-" + kind);
            p.put(kind + ".storage.replication.factor", "-1");
        }
        for (String prefix : List.of("", "producer.", "consumer.", "admin.")) client.forEach((k, v) -> p.put(prefix + k, (String) v));
        CountDownLatch term = new CountDownLatch(1);
        Signal.handle(new Signal("TERM"), signal -> term.countDown());
        Connect<?> first = new ConnectDistributed().startConnect(p), second = new ConnectDistributed().startConnect(p);

        // The connectors of an earlier run come from the config topic.
        Path file = Path.of(dir, "lines");
        URI rest = first.rest().advertisedUrl();
        if (Files.notExists(file)) {
            Files.createFile(file);
            call("PUT", rest.resolve("connectors/sink/config"), """
                {"connector.class": "FileStreamSink", "topics": "%s", "file": "%s", "consumer.override.group.id": "%s-sink"}""".formatted(in, file, id));
            call("PUT", rest.resolve("connectors/source/config"), """
                {"connector.class": "FileStreamSource", "topic": "%s", "file": "%s", "exactly.once.support": "required"}""".formatted(out, file));
        }

        // Connect leaves a failed task to its operator.
        while (!term.await(1, TimeUnit.SECONDS)) {
            for (String name : List.of("sink", "source")) {
                try {
                    for (var task : first.herder().connectorStatus(name).tasks()) {
                        if (!task.state().equals("FAILED")) continue;
                        System.out.println("connect DIED " + name + " " + task.trace().lines().findFirst().orElse(""));
                        call("POST", rest.resolve("connectors/" + name + "/tasks/" + task.id() + "/restart"), "");
                        Thread.sleep(3000); // its new state goes through the status topic
                    }
                } catch (NotFoundException notYet) {
                    continue;
                }
            }
        }

        // Workers that stop together, or while they start, can hang.
        for (Connect<?> worker : List.of(second, first)) call("GET", worker.rest().advertisedUrl().resolve("health"), "");
        String gone = second.rest().advertisedUrl().getAuthority();
        second.stop();
        // A source task that moves asks the leader to fence its predecessor, and fails for good if the leader is stopping.
        while ("0".equals(p.get("scheduled.rebalance.max.delay.ms")) && first.herder().connectorStatus("source").tasks().stream()
                .anyMatch(task -> task.workerId().equals(gone) || task.state().equals("UNASSIGNED"))) Thread.sleep(100);
        first.stop();
        System.exit(0);
    }

    /** It tries again, because a worker refuses calls while it starts or rebalances. */
    static void call(String method, URI uri, String body) throws Exception {
        for (; ; Thread.sleep(500)) {
            HttpURLConnection c = (HttpURLConnection) uri.toURL().openConnection();
            c.setRequestMethod(method);
            if (!body.isEmpty()) {
                c.setRequestProperty("Content-Type", "application/json");
                c.setDoOutput(true);
                c.getOutputStream().write(body.getBytes());
            }
            if (c.getResponseCode() < 300) return;
            System.out.println("connect: " + method + " " + uri + ": " + c.getResponseCode());
        }
    }
}
