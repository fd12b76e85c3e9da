package clients

import (
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

// committedValues reads until a value is "last", and returns all values before it.
func committedValues(t *testing.T, topic string) string {
	t.Helper()
	reader := franz(t, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	ctx, values := within(t), []string{}
	for {
		fetches := reader.PollFetches(ctx)
		must(t, fetches.Err())
		for _, record := range fetches.Records() {
			if string(record.Value) == "last" {
				return strings.Join(values, " ")
			}
			values = append(values, string(record.Value))
		}
	}
}

func TestFranzCopiesExactlyOnceOverAnAbort(t *testing.T) {
	input, output, ctx := franzTopic(t, 1), franzTopic(t, 1), within(t)
	source := franz(t, kgo.DefaultProduceTopic(input))
	for _, value := range []string{"a", "b", "c", "last"} {
		must(t, source.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr())
	}
	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(bootstrap),
		kgo.TransactionalID(fresh("transaction")), kgo.ConsumerGroup(fresh("copy")),
		kgo.ConsumeTopics(input), kgo.DefaultProduceTopic(output),
		kgo.FetchMaxWait(50*time.Millisecond))
	must(t, err)
	defer session.Close()
	for step, commits := 0, 0; commits < 4; step++ {
		fetches := session.PollRecords(ctx, 1)
		must(t, fetches.Err())
		must(t, session.Begin())
		must(t, session.ProduceSync(ctx, kgo.SliceRecord(fetches.Records()[0].Value)).FirstErr())
		// After the abort, the session reads that record again.
		isCommitted, err := session.End(ctx, kgo.TransactionEndTry(step != 1))
		must(t, err)
		if isCommitted {
			commits++
		}
	}
	equal(t, "a b c", committedValues(t, output), "the output")
}

func TestSaramaCommitsAndAborts(t *testing.T) {
	topic, config := franzTopic(t, 1), saramaConfig(sarama.DefaultVersion)
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Net.MaxOpenRequests = 1
	config.Producer.Transaction.ID = fresh("transaction")
	config.Producer.Transaction.Retry.Max = 600
	producer, err := sarama.NewSyncProducer([]string{bootstrap}, config)
	must(t, err)
	defer producer.Close()
	for _, value := range []string{"kept", "aborted", "last"} {
		must(t, producer.BeginTxn())
		message := &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)}
		_, _, err := producer.SendMessage(message)
		must(t, err)
		if value == "aborted" {
			must(t, producer.AbortTxn())
		} else {
			must(t, producer.CommitTxn())
		}
	}
	equal(t, "kept", committedValues(t, topic), "the committed values")
}
