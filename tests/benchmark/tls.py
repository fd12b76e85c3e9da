"""What TLS costs Sluice and Apache Kafka: `./tests/bench tls`.

Each broker has a plaintext and a TLS listener, with the same certificate and without a login.
librdkafka writes incompressible 16 KiB records to eight partitions with acks=all, and reads them
back. Sluice has one shard and 130 MB. Kafka has its defaults, so it does not flush, and reads from
the page cache. The listeners take turns, and a first round that warms up the JVM does not count.
Prints a Markdown table with the medians over the rounds.
"""

import argparse
import contextlib
import io
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from support import PATIENCE_SECONDS, free_port, run_sluice
from support.cluster import Cluster
from support.kafka_cluster import KafkaCluster
from support.secure import table

RECORD_BYTES = 16 << 10
PARTITIONS = 8
KAFKA_JVM_OPTIONS = "-Xmx1g -Xms1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20"
COLUMNS = ("Produce, MB/s", "Broker CPU, ms/MB", "Consume, MB/s", "Broker CPU, ms/MB")

# The configuration of a librdkafka client.
Settings = dict[str, Any]


def sluice(directory: Path, certificates: Path, address: str) -> Cluster:
    """One node with a TLS listener at `address`."""
    cluster = Cluster(directory, 1)
    keys = {"name": "tls", "protocol": "kafka", "listen": address, "authentication": "none"}
    files = {"tls.certificate": "gateway.pem", "tls.key": "gateway.key"}
    keys |= {key: str(certificates / name) for key, name in files.items()}
    cluster.nodes[0].seeds, cluster.nodes[0].tables = [], table("listener", keys)
    return cluster


def kafka(directory: Path, certificates: Path, address: str) -> Cluster:
    """One broker with a TLS listener at `address`."""
    store = certificates / "keystore.pem"
    parts = (certificates / name for name in ("gateway.key", "gateway.pem"))
    store.write_text("".join(part.read_text() for part in parts))
    cluster: Any = KafkaCluster(directory, 1)
    node = cluster.nodes[0]
    listeners = f"PLAINTEXT://{node.bootstrap},SSL://{address}"
    node.properties |= {
        "listeners": f"{listeners},CONTROLLER://{node.rpc_address}",
        "advertised.listeners": listeners,
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": store,
    }
    return cluster


@contextlib.contextmanager
def running(cluster: Cluster) -> Iterator[None]:
    """Shows the broker's log only after an error."""
    logs = io.StringIO()
    try:
        with contextlib.redirect_stdout(logs), cluster:
            yield
    except Exception as error:
        error.add_note(logs.getvalue())
        raise


def produce(client: Settings, topic: str, count: int) -> float:
    """Seconds until all records are acknowledged."""
    errors: list[Any] = []
    reports = {"delivery.report.only.error": True, "on_delivery": lambda e, _: errors.append(e)}
    producer = Producer(client | reports | {"acks": "all", "socket.nagle.disable": True})
    producer.list_topics(topic, PATIENCE_SECONDS)
    value, started = os.urandom(RECORD_BYTES), time.perf_counter()
    for number in range(count):
        while len(producer) >= 2000:
            producer.poll(0.001)
        producer.produce(topic, value, partition=number % PARTITIONS)
    if producer.flush(PATIENCE_SECONDS) or errors:
        raise RuntimeError(f"records were not acknowledged: {errors[:1]}")
    return time.perf_counter() - started


def consume(client: Settings, topic: str, count: int) -> float:
    """Seconds until all records have arrived."""
    settings = {"group.id": "tls", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    with contextlib.closing(Consumer(client | settings | {"fetch.wait.max.ms": 10})) as consumer:
        consumer.list_topics(topic, PATIENCE_SECONDS)
        started = time.perf_counter()
        consumer.assign([TopicPartition(topic, one, OFFSET_BEGINNING) for one in range(PARTITIONS)])
        while count:
            messages = consumer.consume(min(count, 500), PATIENCE_SECONDS)
            if not messages or any(len(message) != RECORD_BYTES for message in messages):
                raise RuntimeError(f"{count} records are missing or incomplete")
            count -= len(messages)
        return time.perf_counter() - started


def measure(cluster: Cluster, client: Settings, megabytes: int) -> list[float]:
    """The figures of `COLUMNS`, on a new topic."""
    topic, node = f"tls-{time.monotonic_ns()}", cluster.nodes[0]
    cluster.create_topic(topic, PARTITIONS)
    count, figures = megabytes * 10**6 // RECORD_BYTES, []
    for work in (produce, consume):
        before = node.cpu_seconds()
        rate = megabytes / work(client, topic, count)
        figures += [rate, (node.cpu_seconds() - before) * 1000 / megabytes]
        # What Kafka left in the page cache must not be written during the next measurement.
        os.sync()
    return figures


def rows(make: Callable[[Path, Path, str], Cluster], options: argparse.Namespace) -> list[str]:
    """The rows of one broker, without and with TLS."""
    with tempfile.TemporaryDirectory(dir=options.work) as name:
        directory, address = Path(name).resolve(), f"127.0.0.1:{free_port()}"
        run_sluice("tls", "init", directory / "tls")
        cluster = make(directory, directory / "tls", address)
        secure = {"security.protocol": "ssl", "ssl.ca.location": str(directory / "tls/ca.pem")}
        title = make.__name__.capitalize()
        clients = {
            title: {"bootstrap.servers": cluster.bootstrap},
            f"{title}, TLS": {"bootstrap.servers": address, **secure},
        }
        rounds: dict[str, list[list[float]]] = {row: [] for row in clients}
        with running(cluster):
            for row in [*clients] * (1 + options.rounds):
                rounds[row].append(measure(cluster, clients[row], options.megabytes))
                print(row, [round(one, 2) for one in rounds[row][-1]], file=sys.stderr)
    lines = []
    for row, (_, *measured) in rounds.items():
        medians = (statistics.median(column) for column in zip(*measured, strict=True))
        cells = (f"{value:,.0f}" if value >= 10 else f"{value:.2f}" for value in medians)
        lines.append(f"| {row} | {' | '.join(cells)} |")
    return lines


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, help="a directory on the disk to measure")
    parser.add_argument("--megabytes", type=int, default=300, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if min(options.megabytes, options.rounds) < 1:
        parser.error("--megabytes and --rounds must be at least 1")
    os.environ.setdefault("KAFKA_JVM_OPTIONS", KAFKA_JVM_OPTIONS)
    print(f"| Broker | {' | '.join(COLUMNS)} |\n|{'---|' * (len(COLUMNS) + 1)}")
    for make in (sluice, kafka):
        print("\n".join(rows(make, options)), flush=True)


if __name__ == "__main__":
    main()
