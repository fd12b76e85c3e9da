"""`status`, the page, `doctor` and the fleet record give one verdict, and their figures agree."""

import contextlib
import json
import re
import socket
import time

import pytest

from support import Broker, free_port, network, run_sluice, wait_until
from support.cluster import Cluster
from support.kafka import Connection, Record, batch
from support.mirror_tables import completed
from support.mqtt_client import PUBACK, Client
from support.page import get
from support.producers import produce
from support.transforms import deploy, module

FAST = {"SLUICE_TEST_TIMEOUT_DIVISOR": "10"}
HOST = socket.gethostname()


def mirror(centre, keys=""):
    head = f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\nlinger.ms = 0\n'
    return completed(f'{head}compression = "none"\n{keys}\n')


def warnings(broker, command="status", *flags):
    """The details of the checks that need attention."""
    result = broker.cli(command, *flags, "--output", "json", check=False)
    checks = json.loads(result.stdout)["checks"]
    found = [one["detail"] for one in checks if one["status"] in ("warning", "failed")]
    assert command != "status" or result.returncode == (1 if found else 0)
    return found


def warns(broker, text):
    def find():
        return next((one for one in warnings(broker) if text in one), None)

    return wait_until(find, f"a warning with {text!r}")


def fleet(centre):
    result = run_sluice("fleet", "status", "--brokers", centre.bootstrap, "--output", "json")
    return [(one["state"], one["problem"]) for one in json.loads(result.stdout)]


def send_corrupt_batch(broker, topic):
    corrupt = bytearray(batch([Record(None, b"x", -1)]))
    corrupt[-2] ^= 1
    topics = [{"name": topic, "partition_data": [{"index": 0, "records": bytes(corrupt)}]}]
    with Connection(broker.bootstrap) as connection:
        response = connection.ask("Produce", 7, acks=-1, timeout_ms=5000, topic_data=topics)
    assert response.responses[0].partition_responses[0].error_code != 0


@pytest.mark.default
def test_a_refused_batch_is_the_same_warning_in_all_four_places(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        tables = mirror(centre, 'status.interval = "1s"')
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            gateway.cli("topic", "create", "raw")
            sentence = f"on {HOST}, requests failed 1 time"
            assert not any(sentence in one for one in warnings(gateway))
            send_corrupt_batch(gateway, "raw")
            assert any(sentence in one for one in warnings(gateway))
            assert any(sentence in one for one in warnings(gateway, "doctor"))
            assert sentence in get(gateway, "/").text
            assert "All is well" not in get(gateway, "/").text

            def is_reported():
                first = warnings(gateway)[0][:30]
                return any((problem or "").startswith(first) for _, problem in fleet(centre))

            wait_until(is_reported, "the fleet record")


def test_the_warning_ends_when_the_refusals_have_stopped(broker):
    broker.cli("topic", "create", "raw")
    send_corrupt_batch(broker, "raw")
    warns(broker, "requests failed")
    time.sleep(30)
    wait_until(lambda: not warnings(broker), "the end of the warning")


def test_a_gateway_without_an_admin_listener_reports_its_verdict(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        tables = mirror(centre, 'status.interval = "1s"')
        gateway = Broker(tmp_path / "gateway", {"admin.listen": "off"}, tables=tables)
        with contextlib.ExitStack() as stack:
            gateway.spawn()
            stack.callback(gateway.kill)
            wait_until(lambda: fleet(centre) == [("ok", None)], "the fleet record")


def test_a_paused_transform_on_ingest_says_that_writes_are_refused(broker):
    broker.cli("topic", "create", "raw")
    deploy(broker, "t", "identity", "-i raw --on ingest")
    broker.cli("transform", "pause", "t")
    assert warnings(broker) == [
        f"on {HOST}, transform t is paused, so writes to topic raw are refused"
    ]


def test_a_cap_that_runs_out_is_reported_before_nine_tenths_are_used(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        gateway = Broker(tmp_path / "gateway", tables=mirror(centre, 'month.bytes.max = "20M"'))
        with contextlib.ExitStack() as stack:
            gateway.start(variables=FAST)
            stack.callback(gateway.kill)
            gateway.cli("topic", "create", "raw")

            def is_reported():
                produce(gateway, "raw", ["x" * 20_000])
                return any("will reach its monthly cap in" in one for one in warnings(gateway))

            wait_until(is_reported, "the warning")


def test_every_node_reports_what_another_refuses_and_names_a_missing_one(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.create_topic("raw")
        for node in cluster.nodes:
            wait_until(lambda node=node: not warnings(node), "a healthy cluster")
        leader = cluster.leader("raw")
        other, third = cluster.others(leader)
        send_corrupt_batch(leader, "raw")
        warns(other, "requests failed 1 time")
        third.kill()
        warns(other, f"the cluster is missing {HOST} (node {third.node_id})")


def test_a_node_reports_a_link_that_is_down_between_two_others(tmp_path):
    if reason := network.why_not():
        pytest.skip(reason)
    with Cluster(tmp_path, namespaces=True) as cluster:
        first, second, third = cluster.nodes
        wait_until(lambda: not warnings(first), "a healthy cluster")
        cluster.drop([second], [third])
        cluster.drop([third], [second])
        warns(first, f"on {HOST}, the cluster is missing {HOST} (node {third.node_id})")
        cluster.heal()
        wait_until(lambda: not warnings(first), "the end of the warning")
        third.kill()
        warns(second, "the cluster is missing")

        def count():
            return sum("the cluster is missing" in one for one in warnings(first))

        wait_until(lambda: count() == 1, "one warning for a node that all miss")


@pytest.mark.parametrize(("creates", "topic"), [("false", "absent"), ("true", "plant/boiler")])
def test_a_producer_whose_topic_is_not_created_is_reported(tmp_path, creates, topic):
    def ask_three_times(may_create):
        with Connection(broker.bootstrap) as connection:
            for _ in range(3):
                topics = [{"name": topic}]
                connection.ask("Metadata", 4, topics=topics, allow_auto_topic_creation=may_create)

    with Broker(tmp_path, {"auto.create.topics.enable": creates}) as broker:
        ask_three_times(may_create=False)
        assert not warnings(broker)
        ask_three_times(may_create=True)
        warns(broker, "needs a topic that does not exist")


@pytest.mark.parametrize(
    ("part", "settings"),
    [
        ("transform", {}),
        ("topic default", {"log.retention.ms": 60_000}),
        ("MQTT will or partition", {"mqtt.will.grace.ms": "off"}),
        ("MQTT will or partition", {"mqtt.use.added.partitions": "true"}),
    ],
)
def test_nodes_that_store_different_things_are_reported(tmp_path, part, settings):
    cluster = Cluster(tmp_path)
    for node in cluster.nodes:
        is_odd = node.index == 2
        if part == "transform":
            # Only the contents of the file differ.
            file = module("probe" if is_odd else "identity")
            node.tables = f'[[transform]]\nname = "t"\nfile = "{file}"\non = "ingest"\n'
            node.tables += 'input.topic = "raw"\n'
        elif is_odd:
            node.settings.update(settings)
    with cluster:
        # The host names are separate entries of the catalog, and may come after the checksums.
        nodes = f"{HOST} (node 1), {HOST} (node 2) against {HOST} (node 3)"
        warns(cluster.nodes[0], f"the {part} settings differ ({nodes})")


def test_a_seed_that_has_never_joined_is_missing(tmp_path):
    with Cluster(tmp_path) as cluster:
        first, absent = cluster.nodes[0], f"127.0.0.1:{free_port()}"
        first.stop()
        first.seeds = [*first.seeds, absent]
        first.start()
        warns(first, f"the seed {absent} has not joined")


def test_the_month_of_a_site_without_a_cap_survives_a_stopped_node(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        cluster = Cluster(tmp_path / "site")
        for node in cluster.nodes:
            node.tables = mirror(centre)

        def month(node):
            return node.admin_json("/mirrors")["mirrors"][0]["month_bytes"]

        with cluster:
            cluster.create_topic("raw")
            leader = cluster.leader("raw")
            asked, restarted = cluster.others(leader)
            produce(leader, "raw", ["x" * 100_000])
            wait_until(lambda: month(asked) > 100_000, "the delivery")
            # The other nodes poll the stored count once a second.
            time.sleep(3)
            before = month(asked)
            leader.kill()
            assert month(asked) >= before
            wait_until(lambda: month(restarted) > 100_000, "the stored count")


def test_cards_and_plots_show_the_same_figures_on_a_node_that_leads_nothing(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        cluster = Cluster(tmp_path / "site")
        for node in cluster.nodes:
            node.tables = mirror(centre)
        with cluster:
            cluster.create_topic("raw")
            leader = cluster.leader("raw")
            leader.cli("mirror", "pause", "hq")

            def figures():
                produce(leader, "raw", ["x"])
                text = get(cluster.others(leader)[0], "/").text
                rates = re.findall(r"Records in ([\d.]+)", text)
                return float(rates[0]) > 0 and (rates, re.findall(r"at the centre (\d+)", text))

            for card, plot in wait_until(figures, "a sample"):
                assert card == plot != "0"


# Small batches stay in the append buffer, and large ones go to the segment at once.
@pytest.mark.parametrize(("delivered", "waiting"), [(200, 200), (500_000, 70_000)])
def test_lag_in_bytes_leaves_out_what_was_delivered(tmp_path, delivered, waiting):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", tables=mirror(centre)) as gateway,
    ):
        gateway.cli("topic", "create", "raw")
        for _ in range(20):
            produce(gateway, "raw", ["x" * delivered])
        wait_until(lambda: gateway.metrics().total("sluice_mirror_records_total") == 20, "them")
        gateway.cli("mirror", "pause", "hq")
        produce(gateway, "raw", ["x" * waiting])
        wait_until(lambda: gateway.metrics().total("sluice_mirror_lag_records") == 1, "the lag")
        assert waiting < gateway.metrics().total("sluice_mirror_lag_bytes") < waiting + 200


def test_a_retained_message_counts_once(broker):
    with contextlib.closing(Client(broker.mqtt_port, "sensor")) as client:
        client.publish("plant/boiler", b"21.8", qos=1, packet_id=1, retain=True)
        client.expect(PUBACK, 1)
    assert broker.metrics().total("sluice_produced_records_total") == 1


def test_every_listener_is_named(tmp_path):
    ports = {name: free_port() for name in ("kafka", "mqtt", "mqtt-websocket", "admin")}
    tables = "".join(
        f'[[listener]]\nname = "own-{name}"\nprotocol = "{name}"\nauthentication = "none"\n'
        f'listen = "127.0.0.1:{port}"\n'
        for name, port in ports.items()
    )
    with Broker(tmp_path, tables=tables) as broker:
        for text in (broker.cli("status", check=False).stdout, get(broker, "/").text):
            for port in (*ports.values(), broker.kafka_port, broker.mqtt_port, broker.admin_port):
                assert f"127.0.0.1:{port}" in text


def test_mirror_status_fits_100_columns_and_keeps_the_fault(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        tables = mirror(centre, "create.topics = false")
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            gateway.cli("produce", "long-" * 20, stdin="x\n")
            warns(gateway, "does not exist")
            text = gateway.cli("mirror", "status").stdout
            assert max(map(len, text.splitlines())) <= 100
            assert {"LINK-FAULT", "HIGH-WATERMARK", "exist"} <= set(re.findall(r"[\w-]+", text))
