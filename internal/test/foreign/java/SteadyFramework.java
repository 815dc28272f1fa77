import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.kafka.listener.MessageListener;
import reactor.core.Disposable;
import reactor.core.publisher.Mono;
import reactor.core.scheduler.Schedulers;
import reactor.kafka.receiver.KafkaReceiver;
import reactor.kafka.receiver.ReceiverOptions;
import reactor.kafka.receiver.ReceiverRecord;

/** The pipelines of reactor-kafka and of Spring's listener container, which both commit by themselves. */
public class SteadyFramework extends Steady {
    static String library;

    public static void main(String[] args) throws Exception {
        library = args[0];
        obey(args, role -> new SteadyFramework());
    }

    @Override
    void play() {
        connect();
        Map<String, Object> settings = new HashMap<>();
        plainSettings().forEach((key, value) -> settings.put((String) key, value));
        if (library.equals("spring")) {
            spring(settings);
        } else {
            reactor(settings);
        }
    }

    void spring(Map<String, Object> settings) {
        ContainerProperties properties = new ContainerProperties(input.topic());
        properties.setMessageListener((MessageListener<String, String>) this::copy);
        var container = new KafkaMessageListenerContainer<String, String>(new DefaultKafkaConsumerFactory<>(settings), properties);
        container.start();
        while (!stopped && container.isRunning()) pause(200);
        if (!stopped) throw new IllegalStateException("the container has stopped");
        container.stop();
    }

    void reactor(Map<String, Object> settings) {
        var options = ReceiverOptions.<String, String>create(settings).subscription(List.of(input.topic()));
        Disposable flow = KafkaReceiver.create(options).receive()
            .concatMap(r -> Mono.fromRunnable(() -> copy(r)).subscribeOn(Schedulers.boundedElastic()).then(Mono.defer(() -> finish(r))))
            .subscribe(null, e -> say("ERROR " + e));
        while (!stopped && !flow.isDisposed()) pause(200);
        flow.dispose();
        pause(1000);
    }

    Mono<Void> finish(ReceiverRecord<String, String> r) {
        if (option.endsWith("hand")) return r.receiverOffset().commit();
        r.receiverOffset().acknowledge();
        return Mono.empty();
    }
}
