import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.spark.api.java.function.VoidFunction2;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;
import sun.misc.Signal;

/** Copies numbers with Structured Streaming, which keeps its offsets in a checkpoint. ../applications.go explains the arguments. */
public class SparkJob {
    public static void main(String[] args) throws Exception {
        String id = args[0], in = args[1], out = args[2], dir = args[3];
        Properties client = new Properties();
        client.load(Files.newBufferedReader(Path.of(dir, "client.properties")));
        Map<String, String> kafka = new HashMap<>();
        client.forEach((key, value) -> kafka.put("kafka." + key, (String) value));
        SparkSession spark = SparkSession.builder().appName(id).master("local[1]")
            .config("spark.ui.enabled", "false")
            .config("spark.driver.host", "127.0.0.1")
            .config("spark.driver.bindAddress", "127.0.0.1")
            .config("spark.log.level", "WARN")
            .config("spark.sql.warehouse.dir", Path.of(dir, "warehouse").toString())
            .getOrCreate();

        // Spark's sink for Kafka repeats a batch that was interrupted. So the job ends when a batch is in the checkpoint
        // and has no output yet, and the next start must read exactly those offsets.
        AtomicBoolean ending = new AtomicBoolean();
        Signal.handle(new Signal("TERM"), signal -> ending.set(true));
        VoidFunction2<Dataset<Row>, Long> copy = (batch, number) -> {
            if (ending.get()) Runtime.getRuntime().halt(0);
            batch.select("value").write().format("kafka").options(kafka).option("topic", out).save();
        };
        try {
            spark.readStream().format("kafka").options(kafka)
                .option("kafka.isolation.level", "read_committed")
                .option("subscribe", in)
                .option("startingOffsets", "earliest")
                .load()
                .writeStream().option("checkpointLocation", Path.of(dir, "checkpoint").toString())
                .trigger(Trigger.ProcessingTime("3 seconds"))
                .foreachBatch(copy).start().awaitTermination();
        } catch (Exception e) {
            System.out.println("spark DIED " + e);
            System.exit(1);
        }
    }
}
