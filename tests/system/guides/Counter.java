// The Kafka Streams application of the guide to local programs. Its argument is its properties.

import java.io.FileReader;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

public class Counter {
    public static void main(String[] arguments) throws Exception {
        var properties = new Properties();
        properties.load(new FileReader(arguments[0]));
        properties.put("default.key.serde", Serdes.StringSerde.class);
        properties.put("default.value.serde", Serdes.StringSerde.class);
        properties.put("processing.guarantee", "exactly_once_v2");
        properties.put("state.dir", "state");
        var builder = new StreamsBuilder();
        // A new key and a store, so that it needs both kinds of internal topics.
        builder.<String, String>stream("mqtt")
                .groupBy((topic, reading) -> topic.split("/")[1])
                .count(Materialized.as(Stores.inMemoryKeyValueStore("totals")))
                .toStream()
                .mapValues(count -> count.toString())
                .to("counts");
        new KafkaStreams(builder.build(), properties).start();
    }
}
