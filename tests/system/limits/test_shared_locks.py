"""No record takes a mutex that the shards share. The tests count locks and set no time bound."""

import contextlib
import time
import uuid

import pytest

from support import Broker, http_ingest, registry
from support.cluster import Cluster
from support.http_ingest import Http
from support.kafka import Connection
from support.mqtt_client import PUBACK, Client
from support.secure import Site, set_quota
from support.transactions import Transactor

SHARDS = {"shards": 2, "memory": "256M"}
REQUESTS = 100


def assert_no_locks(brokers, send):
    """`send(number)` makes a request on connections that stay open.

    Timers take locks too, so an equally long pause is subtracted, and the best of a few rounds
    counts. A lock for each request would show in all of them.
    """

    def count():
        return sum(one.metrics().total("sluice_shard_locks_total") for one in brokers)

    send(0)
    rounds = []
    for first in range(1, 5 * REQUESTS, REQUESTS):
        began, before = time.monotonic(), count()
        assert before > 0
        for number in range(first, first + REQUESTS):
            send(number)
        seconds, after = time.monotonic() - began, count()
        rounds.append(after - before)
        if rounds[-1] >= REQUESTS / 2:
            time.sleep(seconds)
            rounds[-1] -= count() - after
        if rounds[-1] < REQUESTS / 2:
            return
    raise AssertionError(f"locks for {REQUESTS} requests: {rounds}")


def set_quotas(broker):
    for key in ("producer_byte_rate", "consumer_byte_rate"):
        set_quota(broker, key, 10**9, client_id=None)


def kafka(connection, partitions=2, value=b"x"):
    def send(number):
        offset = connection.produce("t", number % partitions, registry.batch_of(value))
        assert connection.fetch("t", number % partitions, offset)

    return send


def retained_mqtt(broker):
    """Two publishers, so that one is not on the shard of the retained index."""
    reader, *writers = (Client(broker.mqtt_port, name) for name in ("reader", "one", "two"))
    reader.subscribe(1, ("t/#", 0))

    def send(number):
        for writer in writers:
            writer.publish(f"t/{number}", "x", qos=1, packet_id=1, retain=True)
            writer.expect(PUBACK, 1)
            assert reader.message()[0] == f"t/{number}"

    return send


def http(client):
    device = uuid.uuid4()

    def send(number):
        for headers in ({}, {"Idempotency-Key": f"{device}:{number + 1}"}):
            assert client.post("/topics/t", "x", headers).status == 200
        assert client.get("/topics/t/partitions/0/records?max_bytes=100").status == 200

    return send


def transactions(transactor):
    def send(number):
        transactor.write("t", ["x"], number % 2)
        transactor.commit()

    return send


@pytest.mark.default
def test_kafka_and_retained_mqtt_under_quotas(tmp_path):
    with Broker(tmp_path, SHARDS) as broker, Connection(broker.bootstrap) as connection:
        broker.cli("topic", "create", "t", "--partitions", 2)
        set_quotas(broker)
        assert_no_locks([broker], kafka(connection))
        assert_no_locks([broker], retained_mqtt(broker))


def test_the_check_notices_a_lock_for_each_request(tmp_path):
    def reconnect(number):
        """A new connection locks the table of quotas."""
        with Connection(broker.bootstrap) as connection:
            kafka(connection)(number)

    with Broker(tmp_path, SHARDS) as broker:
        broker.cli("topic", "create", "t", "--partitions", 2)
        set_quotas(broker)
        with pytest.raises(AssertionError, match="locks for"):
            assert_no_locks([broker], reconnect)


def test_http_with_a_login(tmp_path):
    with Site(tmp_path, SHARDS) as site:
        site.cli("topic", "create", "t", "--partitions", 2)
        set_quotas(site)
        assert_no_locks([site], http(Http(site.address("http-mtls"), None, site.context("root"))))


def test_validated_and_refused_records(tmp_path):
    broker = Broker(tmp_path, SHARDS)
    schemas = registry.listen(broker)
    with broker, Connection(broker.bootstrap) as connection:
        validation = "confluent.value.schema.validation=true"
        broker.cli("topic", "create", "t", "--partitions", 2, "-c", validation)
        schema_id = schemas.register("t-value", registry.avro("a"))
        assert_no_locks([broker], kafka(connection, value=registry.serialised(schema_id, 1)))

        def refused(_):
            assert connection.try_produce("t", 0, registry.batch_of(b"no id")).error_code != 0

        assert_no_locks([broker], refused)


def test_a_cluster_finds_its_leaders(tmp_path):
    cluster = Cluster(tmp_path, settings=SHARDS)
    addresses = [http_ingest.listen(node) for node in cluster.nodes]
    with cluster, contextlib.ExitStack() as stack:
        cluster.create_topic("t", 2, replicas=[node.node_id for node in cluster.nodes])
        connection = stack.enter_context(Connection(cluster.leader("t").bootstrap))
        transactor = stack.enter_context(Transactor(cluster.bootstrap, "one"))
        senders = [kafka(connection, 1), transactions(transactor), retained_mqtt(cluster.nodes[0])]
        for send in senders + [http(Http(address)) for address in addresses[:2]]:
            assert_no_locks(cluster.nodes, send)
