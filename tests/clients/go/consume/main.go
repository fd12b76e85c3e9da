// Prints the last header and the value of a topic's first records, with a client's defaults.
//
// Usage: consume CLIENT BOOTSTRAP TOPIC COUNT
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func readWithFranz(bootstrap, topic string, count int) {
	client := must(kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ConsumeTopics(topic)))
	for count > 0 {
		fetches := client.PollRecords(context.Background(), count)
		for _, record := range must(fetches.Records(), fetches.Err()) {
			fmt.Printf("%s %s\n", record.Headers[len(record.Headers)-1].Value, record.Value)
			count--
		}
	}
}

func readWithKafkaGo(bootstrap, topic string, count int) {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{bootstrap}, Topic: topic})
	for range count {
		message := must(reader.ReadMessage(context.Background()))
		fmt.Printf("%s %s\n", message.Headers[len(message.Headers)-1].Value, message.Value)
	}
}

func readWithSarama(bootstrap, topic string, count int) {
	consumer := must(sarama.NewConsumer([]string{bootstrap}, sarama.NewConfig()))
	partition := must(consumer.ConsumePartition(topic, 0, sarama.OffsetOldest))
	for range count {
		message := <-partition.Messages()
		fmt.Printf("%s %s\n", message.Headers[len(message.Headers)-1].Value, message.Value)
	}
}

func main() {
	clients := map[string]func(string, string, int){
		"franz-go": readWithFranz,
		"kafka-go": readWithKafkaGo,
		"sarama":   readWithSarama,
	}
	clients[os.Args[1]](os.Args[2], os.Args[3], must(strconv.Atoi(os.Args[4])))
}
