"""`sluice mirror request` and `sluice fleet request` copy a past interval of a local topic."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.kafka import Connection, Record, batch, checked
from support.leadership import wait_for_version
from support.mqtt_client import Client
from support.orders import Operator
from support.producers import publish
from support.relay import Relay
from support.secure import table
from support.transforms import read, read_until, texts
from support.wall_clock import WallClock

START_MS = (int(time.time()) - 3600) * 1000
PARTITIONS = 3


def mirror(bootstrap=None, **keys):
    usual = {"name": "hq", "bootstrap": bootstrap or f"127.0.0.1:{free_port()}", "linger.ms": 0}
    return table("mirror", usual | {"topics": ["*"], "local.topics": ["raw"]} | keys)


def interval(first_second, end_second):
    first, end = (START_MS + 1000 * second for second in (first_second, end_second))
    return ["--topic=raw", f"--from=@{first}", f"--to=@{end}"]


def request(node, *flags):
    """The number of selected records in each partition."""
    done = node.cli("mirror", "request", "hq", *flags, "--output=json")
    return [row["records"] for row in json.loads(done.stdout)]


def refusal(node, *arguments):
    done = node.cli("mirror", "request", *arguments, check=False)
    assert done.returncode != 0
    return done.stderr


def readings(seconds, key=b"pump/1"):
    headers = (("unit", b"bar"),)
    return [Record(key, b"%d" % second, START_MS + 1000 * second, headers) for second in seconds]


def store(node, records, partition=0, topic="raw"):
    with Connection(node.bootstrap) as connection:
        connection.produce(topic, partition, batch(records))


def contents(records):
    return [(one.key, one.value, one.timestamp, tuple(one.headers)) for one in records]


@pytest.fixture
def gateway(tmp_path):
    """Its centre is down."""
    with Broker(tmp_path / "gateway", tables=mirror()) as broker:
        broker.cli("topic", "create", "raw")
        yield broker


@pytest.mark.default
def test_an_interval_arrives_once_through_a_repeat_a_crash_and_an_outage(tmp_path):
    centre = Broker(tmp_path / "centre")
    link = Relay(centre.bootstrap)
    centre.settings["kafka.advertise"] = link.bootstrap
    link.cut()
    with centre, Broker(tmp_path / "gateway", {"shards": 2}, mirror(link.bootstrap)) as gateway:
        gateway.cli("topic", "create", "raw", f"--partitions={PARTITIONS}")
        for partition in range(PARTITIONS):
            store(gateway, readings(range(30)), partition)
        assert request(gateway, *interval(0, 5), "--dry-run") == [5] * PARTITIONS
        assert "raw.requested" not in gateway.cli("topic", "list").stdout
        assert request(gateway, *interval(10, 20)) == [10] * PARTITIONS
        gateway.kill()
        gateway.start()
        assert request(gateway, *interval(10, 20)) == [10] * PARTITIONS
        request(gateway, *interval(29, 30))
        link.mend()
        wanted = readings([*range(10, 20), 29])
        for partition in range(PARTITIONS):
            assert contents(read(gateway, "raw.requested", partition)) == contents(wanted)
            read_until(centre, "raw.requested", "29", partition)
            arrived = read(centre, "raw.requested", partition)
            assert [one[:3] for one in arrived] == [one[:3] for one in wanted]
        assert not read(centre, "raw")
    link.close()


def test_a_key_is_matched_whole_or_as_an_mqtt_filter(gateway):
    keys = [b"pump/1", b"pump/10", b"fan/1", b"a b&c=*%", None]
    store(gateway, [record for key in keys for record in readings([1], key)])
    for key, count in ("pump/1", 1), ("pump/#", 2), ("+/1", 2), ("pump", 0), ("a b&c=*%", 1):
        assert request(gateway, *interval(0, 2), "--record-key", key, "--dry-run") == [count]
    assert request(gateway, *interval(0, 2), "--dry-run") == [len(keys)]


def test_a_backlog_that_a_device_sends_late_is_found_and_a_repeat_adds_only_that(gateway):
    store(gateway, readings([1, 2]))
    assert request(gateway, *interval(0, 10)) == [2]
    # More than one read of the log has only later times.
    for _ in range(4):
        store(gateway, [Record(b"fan", bytes(400_000), START_MS + 1_800_000)])
    store(gateway, readings([3]))
    for copied, skipped in (1, 2), (0, 3):
        report = " ".join(gateway.cli("mirror", "request", "hq", *interval(0, 10)).stderr.split())
        assert f"{copied} of 3 records" in report and "deleted" not in report
        assert f"{skipped} of the records were skipped" in report
        assert texts(read(gateway, "raw.requested")) == ["1", "2", "3"]
    assert "skipped" not in gateway.cli("mirror", "request", "hq", *interval(0, 11)).stderr
    assert texts(read(gateway, "raw.requested")) == ["1", "2", "3"] * 2


def test_the_times_of_a_gateway_with_a_wrong_clock_count_as_the_centre_sees_them(tmp_path):
    clock = WallClock(tmp_path)
    clock.boot(-7200)
    with Broker(tmp_path / "centre") as centre:
        settings = {"mqtt.rules": ["# -> raw"]}
        gateway = Broker(tmp_path / "gateway", settings, mirror(centre.bootstrap))
        gateway.environment.update(clock.environment)
        with gateway:
            publish(gateway.mqtt_port, [("pump", b"slow")])
            clock.synchronize()
            recent = ["--topic=raw", "--from=-10m", f"--to=@{int(time.time()) + 600}"]
            wait_until(lambda: request(gateway, *recent, "--dry-run") == [1], "the correction")
            assert request(gateway, "--topic=raw", "--from=-3h", "--to=-1h") == [0]
            assert request(gateway, *recent) == [1]
            read_until(centre, "raw.requested", "slow")
            [arrived] = read(centre, "raw.requested")
            assert abs(arrived.timestamp / 1000 - time.time()) < 600


@pytest.mark.parametrize("clock_error", [pytest.param(-10_800, marks=pytest.mark.default), 1800])
def test_relative_times_count_from_the_corrected_clock(tmp_path, clock_error):
    clock = WallClock(tmp_path)
    clock.boot(clock_error)
    with Broker(tmp_path / "centre") as centre:
        settings = {"mqtt.rules": ["raw -> raw", "sent -> sent"]}
        gateway = Broker(tmp_path / "gateway", settings, mirror(centre.bootstrap))
        gateway.environment.update(clock.environment)

        def count(command, *flags):
            """The command runs on the gateway, so it has the wrong clock too."""
            variables = gateway.client_variables() | clock.environment
            flags = (*flags, "--dry-run", "--output=json")
            done = run_sluice("mirror", command, "hq", *flags, variables=variables)
            return sum(row["records"] for row in json.loads(done.stdout))

        with gateway:
            publish(gateway.mqtt_port, [("raw", b"1"), ("sent", b"2")])
            true_times = [
                "--topic=raw",
                *(
                    f"--{flag}=@{int(time.time()) + seconds}"
                    for flag, seconds in [("from", -600), ("to", 600)]
                ),
            ]
            wait_until(lambda: count("request", *true_times) == 1, "the correction")
            assert count("request", "--topic=raw", "--from=-10m", "--to=now") == 1
            assert count("request", "--topic=raw", "--from=-4h", "--to=-10m") == 0
            wait_until(lambda: count("replay", "--topic=sent", "--from=-10m") == 1, "the replay")


def test_the_copies_keep_their_times_on_a_gateway_that_stamps_new_records(gateway):
    store(gateway, readings([1]))
    config = {"name": "log.message.timestamp.type", "config_operation": 0, "value": "LogAppendTime"}
    broker = {"resource_type": 4, "resource_name": "", "configs": [config]}
    with Connection(gateway.bootstrap) as kafka:
        checked(kafka.ask("IncrementalAlterConfigs", 1, resources=[broker]).responses[0])
    request(gateway, *interval(0, 2))
    assert contents(read(gateway, "raw.requested")) == contents(readings([1]))


def test_the_copies_of_a_redacted_topic_leave_without_the_field(tmp_path):
    keys = {"name": "private", "builtin": "redact", "input.topic": "raw", "var.FIELDS": "operator"}
    redaction = table("transform", keys | {"on": "mirror", "mirror": "hq"})
    settings = {"mqtt.rules": ["# -> raw time={json:ts}"]}
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", settings, mirror(centre.bootstrap) + redaction) as gateway,
    ):
        publish(gateway.mqtt_port, [("pump", b'{"ts":%d,"operator":"Ada"}' % START_MS)])
        assert request(gateway, *interval(0, 1)) == [1]
        [arrived] = wait_until(lambda: read(centre, "raw.requested"), "the copy")
        assert json.loads(arrived.value) == {"ts": START_MS, "operator": None}
        # The mirror treats its timestamp as a device's.
        assert arrived.timestamp == START_MS and "mqtt.skew" in dict(arrived.headers)


def test_an_mqtt_subscriber_gets_no_copies(tmp_path):
    with Broker(tmp_path, {"mqtt.rules": ["pump -> raw"]}, mirror()) as gateway:
        publish(gateway.mqtt_port, [("pump", b"old")])
        subscriber = Client(gateway.mqtt_port, "display")
        subscriber.subscribe(1, ("#", 1))
        times = ["--from=-1h", f"--to=@{int(time.time()) + 600}"]
        assert request(gateway, "--topic=raw", *times) == [1]
        publish(gateway.mqtt_port, [("pump", b"new")])
        assert subscriber.message()[1] == b"new"


def test_a_request_that_cannot_be_served_names_the_cause(tmp_path):
    tables = mirror(topics=["raw.requested"]) + mirror(name="all", **{"local.topics": ["raw*"]})
    with Broker(tmp_path, tables=tables) as gateway:
        gateway.cli("topic", "create", "raw", "other", "raw.dead-letter")
        gateway.cli("topic", "create", "connect-offsets", "-c", "cleanup.policy=compact")
        for name, topic, cause in (
            ("nobody", "raw", "there is no mirror nobody"),
            ("hq", "missing", "there is no topic missing"),
            ("hq", "other", "does not forward topic other.requested; add that name"),
            ("all", "raw", "its local.topics must not match that name"),
            ("all", "raw.dead-letter", "cannot be requested"),
            ("all", "connect-offsets", "leaves out topic connect-offsets"),
        ):
            assert cause in refusal(gateway, name, "--topic", topic, "--from=-1h", "--to=now")
        assert "must be later" in refusal(gateway, "hq", *interval(5, 5))
        assert "no offsets" in refusal(gateway, "hq", "--topic=raw", "--from=15", "--to=now")
        path = "/mirrors/hq/request/raw"
        for query in "", "?from=1", "?from=2&to=1", "?from=1&to=2&to=3", "?from=1&to=2&dry=true":
            assert gateway.admin("POST", path + query)[0] == 400
        assert gateway.admin("POST", f"{path}?from=1&to=2", b"{}")[0] == 400


def test_the_command_says_when_the_start_of_the_interval_is_deleted(gateway):
    store(gateway, readings(range(10)))
    gateway.cli("topic", "trim", "raw", "--offset", 4)
    assert "may be missing" in gateway.cli("mirror", "request", "hq", *interval(0, 6)).stderr
    assert "may be missing" not in gateway.cli("mirror", "request", "hq", *interval(6, 8)).stderr
    assert texts(read(gateway, "raw.requested")) == ["4", "5", "6", "7"]


def test_a_record_that_the_target_refuses_stops_the_request_until_that_is_corrected(gateway):
    gateway.cli("topic", "create", "raw.requested", "-c", "max.message.bytes=2000")
    store(gateway, [*readings([0]), Record(b"k", b"x" * 3000, START_MS), *readings([1])])
    assert "the record at offset 1 was not copied" in refusal(gateway, "hq", *interval(0, 2))
    gateway.cli("topic", "alter", "raw.requested", "--set", "max.message.bytes=9000")
    request(gateway, *interval(0, 2))
    assert texts(read(gateway, "raw.requested")) == ["0", "x" * 3000, "1"]


def test_more_than_256_mib_need_force_and_a_crash_during_the_copy_doubles_nothing(gateway):
    count = 300
    for number in range(count):
        store(gateway, [Record(b"%d" % number, bytes(900_000), START_MS + number)])
    assert "--force" in refusal(gateway, "hq", *interval(0, 1))
    assert request(gateway, *interval(0, 1), "--dry-run") == [count]
    assert not read(gateway, "raw.requested")
    stored_bytes = gateway.stored_bytes()
    with ThreadPoolExecutor() as pool:
        interrupted = pool.submit(refusal, gateway, "hq", *interval(0, 1), "--force")
        wait_until(lambda: gateway.stored_bytes() > stored_bytes + 20_000_000, "some copies")
        gateway.kill()
        interrupted.result()
    gateway.start()
    assert request(gateway, *interval(0, 1), "--force") == [count]
    keys = gateway.cli("consume", "raw.requested", "-e", "-f", "%k\n").stdout.split()
    assert keys == [str(number) for number in range(count)]


def test_an_order_requests_an_interval_from_the_centre(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)
        with operator.gateway("plant-7", topics=["raw.requested"]) as gateway:
            gateway.cli("topic", "create", "raw")
            store(gateway, readings(range(5), b"a b/*") + readings(range(5)))
            flags = [*interval(1, 3), "--record-key=a b/*", "--output=json"]
            local = gateway.cli("mirror", "request", "hq", *flags, "--dry-run").stdout
            assert operator.run("request", "plant-7", "hq", *flags).stdout == local
            assert read_until(centre, "plant-7.raw.requested", "2") == ["1", "2"]
            failed = operator.run("request", "plant-7", "other", *flags, check=False)
            assert failed.returncode == 1 and "there is no mirror other" in failed.stderr


def test_any_node_of_a_cluster_takes_a_request_and_a_failover_doubles_nothing(make_cluster):
    site = make_cluster(settings={"shards": 2}, start=False)
    tables = mirror()
    for node in site.nodes:
        node.tables = tables
    site.start()
    wait_for_version(site, 4)
    site.create_topic("raw", PARTITIONS)
    for partition in range(PARTITIONS):
        site.produce("raw", partition, batch(readings(range(8))))
    assert request(site.nodes[1], *interval(5, 10)) == [3] * PARTITIONS
    for partition in range(PARTITIONS):
        site.produce("raw", partition, batch(readings(range(8, 12))))
    site.leader("raw.requested").kill()
    assert request(site.live()[0], *interval(5, 10)) == [5] * PARTITIONS
    for partition in range(PARTITIONS):
        assert contents(site.read("raw.requested", partition)) == contents(readings(range(5, 10)))


def test_a_cluster_that_may_have_a_node_of_the_last_release_refuses_requests(make_cluster):
    site = make_cluster(settings={"cluster.protocol.version": 3}, start=False)
    tables = mirror()
    for node in site.nodes:
        node.tables = tables
    site.start()
    site.create_topic("raw")
    assert "upgrade all nodes" in refusal(site.nodes[0], "hq", *interval(0, 1))
