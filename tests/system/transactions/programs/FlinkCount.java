import java.nio.charset.StandardCharsets;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Writes each sensor's running count of `readings` to `counts`, exactly once.
 * Arguments: brokers, checkpoint directory, and the checkpoint to resume from, if there is one.
 */
public final class FlinkCount {
    private FlinkCount() {}

    public static void main(String[] arguments) throws Exception {
        Configuration settings = new Configuration();
        settings.setString("parallelism.default", "1");
        settings.setString("execution.checkpointing.interval", "1 s");
        settings.setString("execution.checkpointing.dir", "file://" + arguments[1]);
        settings.setString(
            "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        if (arguments.length > 2) {
            settings.setString("execution.state-recovery.path", "file://" + arguments[2]);
        }
        KafkaSource<String> source = KafkaSource.<String>builder()
            .setBootstrapServers(arguments[0])
            .setTopics("readings")
            .setGroupId("count")
            .setStartingOffsets(OffsetsInitializer.earliest())
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
            .setBootstrapServers(arguments[0])
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("count")
            // Flink's default of one hour is above the brokers' limit.
            .setProperty("transaction.timeout.ms", "600000")
            .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                .setTopic("counts")
                .setKeySerializationSchema(
                    (String line) -> line.split(" ")[0].getBytes(StandardCharsets.UTF_8))
                .setValueSerializationSchema(new SimpleStringSchema())
                .build())
            .build();

        StreamExecutionEnvironment job = StreamExecutionEnvironment.createLocalEnvironment(settings);
        job.fromSource(source, WatermarkStrategy.noWatermarks(), "readings")
            .map(sensor -> Tuple2.of(sensor, 1L), Types.TUPLE(Types.STRING, Types.LONG))
            .keyBy(count -> count.f0, Types.STRING)
            .sum(1)
            .map(count -> count.f0 + " " + count.f1, Types.STRING)
            .sinkTo(sink);
        job.execute("count");
    }
}
