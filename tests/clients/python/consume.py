"""Prints the header `_o` and the value of a topic's first records, with a client's defaults.

Usage: consume.py CLIENT BOOTSTRAP TOPIC COUNT

Each client is imported on use, because no environment has all of them.
"""

import asyncio
import importlib
import itertools
import sys
from collections.abc import Iterable
from typing import Any


def show(headers: Iterable[tuple[str, bytes]], value: bytes) -> None:
    print(dict(headers)["_o"].decode(), value.decode())


async def confluent(bootstrap: str, topic: str, count: int) -> None:
    library = importlib.import_module("confluent_kafka")
    consumer = library.Consumer({"bootstrap.servers": bootstrap, "group.id": "unused"})
    consumer.assign([library.TopicPartition(topic, 0, 0)])
    for message in consumer.consume(count):
        show(message.headers(), message.value())
    consumer.close()


async def kafka_python(bootstrap: str, topic: str, count: int) -> None:
    consumer = importlib.import_module("kafka").KafkaConsumer(
        topic, bootstrap_servers=bootstrap, auto_offset_reset="earliest"
    )
    for record in itertools.islice(consumer, count):
        show(record.headers, record.value)
    consumer.close()


async def aiokafka(bootstrap: str, topic: str, count: int) -> None:
    async with importlib.import_module("aiokafka").AIOKafkaConsumer(
        topic, bootstrap_servers=bootstrap, auto_offset_reset="earliest"
    ) as consumer:
        for _ in range(count):
            record = await consumer.getone()
            show(record.headers, record.value)


async def faststream(bootstrap: str, topic: str, count: int) -> None:
    broker = importlib.import_module("faststream.kafka").KafkaBroker(bootstrap, logger=None)
    current_message = importlib.import_module("faststream").Context("message")
    lines: asyncio.Queue[str] = asyncio.Queue()

    async def handle(message: Any = current_message) -> None:
        await lines.put(f"{message.headers['_o']} {message.body.decode()}")

    broker.subscriber(topic, auto_offset_reset="earliest")(handle)
    await broker.start()
    for _ in range(count):
        print(await lines.get())
    await broker.stop()


if __name__ == "__main__":
    clients = {read.__name__: read for read in (confluent, kafka_python, aiokafka, faststream)}
    asyncio.run(clients[sys.argv[1]](sys.argv[2], sys.argv[3], int(sys.argv[4])))
