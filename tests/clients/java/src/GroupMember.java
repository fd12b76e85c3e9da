import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A member of the KIP-848 group GROUP that prints what it reads, until its input ends. */
public final class GroupMember {
    private GroupMember() {}

    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", System.getenv("BOOTSTRAP"), "group.id", System.getenv("GROUP"),
            "group.protocol", "consumer", "auto.offset.reset", "earliest");
        Future<?> input = CompletableFuture.runAsync(() -> new Scanner(System.in).hasNext());
        StringDeserializer text = new StringDeserializer();
        try (Consumer<String, String> consumer = new KafkaConsumer<>(settings, text, text)) {
            consumer.subscribe(new SubscriptionPattern(System.getenv("PATTERN")));
            while (!input.isDone()) {
                consumer.poll(Duration.ofMillis(100))
                    .forEach(record -> System.out.println("read " + record.value()));
            }
        }
    }
}
