"""The limit of open files: a broker that meets it waits, and keeps away from it by itself."""

import pathlib
import resource
import socket

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from support.stored_files import eventually

# More than 64 KiB go to the files of their partition at once.
LARGE = bytes(100_000)


def client(broker):
    return {"bootstrap.servers": broker.bootstrap, "log_level": 0}


def create(broker, partitions, config=None):
    admin = AdminClient(client(broker))
    topic = NewTopic("t", num_partitions=partitions, config=config or {})
    admin.create_topics([topic])["t"].result(10)


def open_files(broker):
    return len(list(pathlib.Path(f"/proc/{broker.process.pid}/fd").iterdir()))


def read_sizes(broker, partitions):
    """The size of the first record of each partition."""
    consumer = Consumer(client(broker) | {"group.id": "readers"})
    consumer.assign([TopicPartition("t", number, 0) for number in range(partitions)])
    sizes = {}
    while len(sizes) < partitions:
        message = consumer.poll(10)
        sizes.setdefault(message.partition(), len(message.value()))
    consumer.close()
    return sizes


def test_a_log_that_cannot_open_its_file_waits_until_it_can(start_broker):
    """Goal: no log stops and nothing is lost. Method: the limit is lowered under the open files."""
    broker = start_broker()
    create(broker, 1)
    producer = Producer(client(broker))
    producer.list_topics("t", 10)
    limits = resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    faults = []
    producer.produce("t", LARGE, on_delivery=lambda fault, _: faults.append(fault))
    told = "open file limit reached (ulimit -n)"
    eventually(lambda: told in broker.log(), 20, "the log meets the limit")
    producer.flush(2)
    assert (broker.is_running(), faults) == (True, [])
    resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE, limits)
    assert producer.flush(20) == 0
    assert faults == [None]
    assert read_sizes(broker, 1) == {0: len(LARGE)}
    eventually(lambda: broker.admin("GET", "/readyz")[0] == 200, 10, "healthy again")


def test_a_log_whose_segment_is_full_waits_until_it_can_close_it(start_broker):
    """Goal: as above, where files are closed and made. Method: not one more descriptor is allowed when
    the next batch needs a new segment."""
    broker = start_broker()
    create(broker, 1, {"segment.bytes": "1048576"})
    producer = Producer(client(broker) | {"linger.ms": 0})
    faults = []
    for _ in range(3):
        producer.produce("t", 3 * LARGE, on_delivery=lambda fault, _: faults.append(fault))
        assert producer.flush(20) == 0
    used = {int(one.name) for one in pathlib.Path(f"/proc/{broker.process.pid}/fd").iterdir()}
    free = next(number for number in range(3, 10_000) if number not in used)
    limits = resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE, (free, limits[1]))
    producer.produce("t", 3 * LARGE, on_delivery=lambda fault, _: faults.append(fault))
    producer.flush(3)
    assert (broker.is_running(), faults) == (True, [None] * 3)
    resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE, limits)
    assert producer.flush(20) == 0
    assert faults == [None] * 4


def test_many_written_partitions_and_connections_stay_below_the_limit(start_broker):
    """Goal: a host without room for two files of each partition is served. Method: large batches to
    400 of them with 600 files, then more connections than that."""
    broker = start_broker.without_start(flags=("--shards", "1"))
    broker.prefix = ["prlimit", "--nofile=600:600"]
    broker.start()
    create(broker, 400)
    producer = Producer(client(broker))
    faults = []
    for number in range(400):
        producer.produce("t", LARGE, partition=number, on_delivery=lambda fault, _: faults.append(fault))
    assert producer.flush(60) == 0
    assert faults == [None] * 400
    assert open_files(broker) < 500
    connections = [socket.create_connection((broker.host, broker.kafka_port)) for _ in range(700)]
    producer.produce("t", LARGE, partition=0, on_delivery=lambda fault, _: faults.append(fault))
    assert producer.flush(30) == 0
    assert faults == [None] * 401
    for connection in connections:
        connection.close()
    assert read_sizes(broker, 400) == dict.fromkeys(range(400), len(LARGE))
    assert "open file limit reached" not in broker.log()
