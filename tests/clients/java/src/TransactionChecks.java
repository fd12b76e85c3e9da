import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;

/** Transactions of version 2, which this client chooses when the broker has that feature. */
final class TransactionChecks {
    private TransactionChecks() {}

    static void addTo(Suite suite) {
        suite.add("records and offsets are committed together", TransactionChecks::together);
        suite.add("a successor fences a transactional producer", TransactionChecks::fencing);
    }

    private static Producer<byte[], byte[]> start(Broker broker, String id) {
        Producer<byte[], byte[]> producer = broker.producer("transactional.id", id);
        producer.initTransactions();
        return producer;
    }

    private static void begin(Producer<byte[], byte[]> producer, String topic, String value)
            throws Exception {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, Broker.text(value))).get();
    }

    private static List<String> committed(Broker broker, String topic, int count) throws Exception {
        Consumer<byte[], byte[]> reader =
            broker.reader(topic, 0, 0, "isolation.level", "read_committed");
        return Broker.take(reader, count).stream().map(one -> Broker.text(one.value())).toList();
    }

    private static void together(Broker broker) throws Exception {
        String topic = broker.topic(1);
        String id = broker.fresh("transaction");
        TopicPartition input = new TopicPartition(topic, 0);
        Consumer<byte[], byte[]> member = broker.consumer("group.id", broker.fresh("group"));
        Producer<byte[], byte[]> producer = start(broker, id);
        for (long step = 1; step <= 3; step++) {
            begin(producer, topic, "step " + step);
            producer.sendOffsetsToTransaction(
                Map.of(input, new OffsetAndMetadata(step)), member.groupMetadata());
            if (step == 2) {
                producer.abortTransaction();
            } else {
                producer.commitTransaction();
            }
            Broker.equal(step == 2 ? 1 : step,
                member.committed(Set.of(input)).get(input).offset(), "the group's offset");
        }
        Broker.equal(List.of("step 1", "step 3"), committed(broker, topic, 2), "the records");
        Broker.equal(3, broker.admin.describeTransactions(List.of(id)).description(id).get()
            .producerEpoch(), "the epoch, which version 2 raises at every end");
    }

    private static void fencing(Broker broker) throws Exception {
        String topic = broker.topic(1);
        String id = broker.fresh("transaction");
        Producer<byte[], byte[]> old = start(broker, id);
        begin(old, topic, "old");
        Producer<byte[], byte[]> successor = start(broker, id);
        Broker.fails(ProducerFencedException.class, () -> {
            old.commitTransaction();
            return "committed";
        });
        begin(successor, topic, "new");
        successor.commitTransaction();
        Broker.equal(List.of("new"), committed(broker, topic, 1), "the records");
    }
}
