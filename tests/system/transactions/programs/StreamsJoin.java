import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * Joins each captured reading with its device by key, and writes the result to `joined`. A reading
 * whose device is in another partition gives `unmatched`. Arguments: brokers, state directory.
 */
public final class StreamsJoin {
    private StreamsJoin() {}

    public static void main(String[] arguments) {
        StreamsBuilder builder = new StreamsBuilder();
        KTable<String, String> devices = builder.table(
            "plant.public.devices", Materialized.as(Stores.inMemoryKeyValueStore("devices")));
        builder.<String, String>stream("plant.public.readings")
            .leftJoin(devices, (reading, device) -> device == null ? "unmatched" : "matched")
            .to("joined");

        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("state.dir", arguments[1]);
        settings.put("application.id", "join");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        new KafkaStreams(builder.build(), settings).start();
    }
}
