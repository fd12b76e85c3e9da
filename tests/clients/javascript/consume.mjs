// Prints the header `_o` and the value of a topic's first records. It registers no codec.
//
// Usage: node consume.mjs BOOTSTRAP TOPIC COUNT
import kafkajs from "kafkajs";

const [bootstrap, topic, count] = process.argv.slice(2);
const kafka = new kafkajs.Kafka({ brokers: [bootstrap], logLevel: kafkajs.logLevel.NOTHING });
const consumer = kafka.consumer({ groupId: "kafkajs" });
let remaining = Number(count);

consumer.on(consumer.events.CRASH, (event) => console.error(event.payload.error));
await consumer.connect();
await consumer.subscribe({ topic, fromBeginning: true });
await consumer.run({
  eachMessage: ({ message }) => {
    console.log(`${message.headers._o} ${message.value}`);
    remaining -= 1;
    if (remaining === 0) {
      process.exit(0);
    }
  },
});
