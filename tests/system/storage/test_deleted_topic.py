"""A topic that is deleted when the broker is killed."""

import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from support.stored_files import eventually

TRIES = 16


def test_a_topic_that_goes_in_a_crash_takes_the_offsets_of_its_groups_with_it(start_broker):
    """Goal: made again, the topic is read from its start. Method: kill -9 at moments around the
    deletion; whether it was in time, the broker says after the next start."""
    broker = start_broker()
    client = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
    group = Consumer(client | {"group.id": "billing"})
    gone = 0
    for number in range(TRIES + 1):
        name = f"orders-{number}"
        place = TopicPartition(name, 0, 1)
        admin = AdminClient(client)
        admin.create_topics([NewTopic(name, num_partitions=1)])[name].result(20)
        producer = Producer(client)
        producer.produce(name, b"old")
        assert producer.flush(20) == 0
        group.commit(offsets=[place], asynchronous=False)
        deletion = admin.delete_topics([name])[name]
        if number < TRIES:
            time.sleep(number / 1000)
        else:
            # In time on any machine.
            deletion.result(20)
        broker.kill()
        broker.start()
        if name in AdminClient(client).list_topics(timeout=20).topics:
            continue
        gone += 1
        eventually(lambda: group.committed([place], timeout=20)[0].offset < 0, 5, "no offset")
    group.close()
    assert gone > 0, "no deletion was in time"
