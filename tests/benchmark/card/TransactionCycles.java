import java.time.Duration;
import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The writes of a consume-transform-produce loop: a record for each partition, an offset, a commit.
 * Arguments: brokers, topic, partitions. For each line of input, which is a number of seconds, it
 * runs that long and prints the cycles and the seconds that they took.
 */
public final class TransactionCycles {
    private TransactionCycles() {}

    public static void main(String[] arguments) {
        String topic = arguments[1];
        int partitions = Integer.parseInt(arguments[2]);
        ByteArrayDeserializer reader = new ByteArrayDeserializer();
        ConsumerGroupMetadata group;
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(
                Map.of("bootstrap.servers", arguments[0], "group.id", "cycles"), reader, reader)) {
            group = consumer.groupMetadata();
        }
        ByteArraySerializer writer = new ByteArraySerializer();
        KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(
            Map.of("bootstrap.servers", arguments[0], "transactional.id", "cycles"), writer, writer);
        producer.initTransactions();
        long offset = 0;
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
            long nanos = (long) (Double.parseDouble(input.nextLine()) * 1e9);
            long started = System.nanoTime();
            long first = offset;
            while (System.nanoTime() - started < nanos) {
                producer.beginTransaction();
                for (int partition = 0; partition < partitions; partition++) {
                    producer.send(new ProducerRecord<>(topic, partition, null, new byte[200]));
                }
                // As Kafka Streams does before it commits.
                producer.flush();
                producer.sendOffsetsToTransaction(
                    Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(++offset)), group);
                producer.commitTransaction();
            }
            System.out.println((offset - first) + " " + (System.nanoTime() - started) / 1e9);
        }
        producer.close(Duration.ofSeconds(30));
    }
}
