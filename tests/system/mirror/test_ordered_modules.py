"""`sluice fleet apply` delivers the modules that a file names."""

import contextlib
import gzip
import json
import shutil
import time

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.command import run_sluice
from support.kafka_cluster import KafkaCluster
from support.ordered_modules import (
    NAME,
    declaration,
    leave_order,
    provide,
    received_bytes,
    running_hash,
    variant,
)
from support.orders import Operator
from support.producers import produce, publish
from support.rules import findings
from support.transforms import listed, read, read_until, texts

SITE = "plant-7"
TOPIC, TARGET = f"{SITE}.sluice-orders", f"{SITE}.raw"
ORIGINAL, REDACTED = '{"ssn":1}', '{"ssn":null}'
CHUNK_BYTES = 256 << 10


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TARGET, "sluice-fleet")
        yield Operator(tmp_path, centre)


def store(gateway):
    gateway.cli("produce", "raw", stdin=ORIGINAL + "\n")


def wait_for_finding(gateway, words):
    wait_until(lambda: words in "".join(findings(gateway, "modules")), words)


def site_page(operator, site=SITE):
    flags = ["--brokers", operator.centre.bootstrap]
    return " ".join(run_sluice("fleet", "status", site, *flags, check=False).stdout.split())


def stored_at_centre(operator):
    """The hashes of the modules that have an index, and of those that have pieces."""
    newest = [
        {record.key.decode(): record.value for record in read(operator.centre, TOPIC, partition)}
        for partition in (0, 1)
    ]
    indexes, pieces = ([key for key, value in records.items() if value] for records in newest)
    indexed = {key.removeprefix("module.") for key in indexes if key.startswith("module.")}
    assert indexed == {key.split(".")[0] for key in pieces}
    return indexed


@pytest.mark.default
def test_a_module_is_downloaded_once_and_survives_a_restart_and_a_rollback(operator):
    text = operator.mirror(SITE) + declaration()
    first = variant(1, 2 * CHUNK_BYTES)
    first_hash = provide(operator.directory, first)
    with operator.gateway(SITE) as gateway:
        state, details = operator.apply(SITE, text, "--dry-run")
        assert state == "checked" and "does not have its module" in details
        assert operator.apply(SITE, text)[0] == "applied"
        assert len(gzip.compress(first)) / 1.1 < received_bytes(gateway) < 2 * len(first)
        assert operator.apply(SITE, text)[0] == "unchanged"
        wait_until(lambda: running_hash(gateway) == first_hash, "the module")
        assert first_hash in gateway.admin("GET", "/ui/transforms")[1]
        wait_until(lambda: first_hash[:12] in site_page(operator), "the hash at the centre")

        second_hash = provide(operator.directory, variant(2))
        exported = operator.run("get", "site", SITE).stdout
        assert first_hash in exported
        assert operator.apply(SITE, exported)[0] == "applied"
        gateway.kill()
        gateway.start()
        wait_until(lambda: running_hash(gateway) == second_hash, "the stored module")
        provide(operator.directory, first)
        assert operator.apply(SITE, text)[0] == "applied"
        store(gateway)
        assert read_until(operator.centre, TARGET, REDACTED) == [REDACTED]
        assert received_bytes(gateway) < CHUNK_BYTES

        assert stored_at_centre(operator) == {first_hash, second_hash}
        assert operator.apply(SITE, text)[0] == "unchanged"
        assert stored_at_centre(operator) == {first_hash}


@pytest.mark.default
def test_an_order_waits_for_the_mirrors_limits_and_delays_no_newer_one(operator):
    provide(operator.directory, variant(1))
    with operator.gateway(SITE) as gateway:
        operator.run("pause", SITE, "hq")
        leave_order(operator, SITE, operator.mirror(SITE) + declaration())
        wait_for_finding(gateway, "0 % has arrived; mirror hq is paused")
        assert "waits for module" in operator.run("get", "status", SITE, check=False).stdout
        assert operator.apply(SITE, operator.mirror(SITE, linger_ms=20))[0] == "applied"
        wait_until(lambda: not findings(gateway, "modules"), "the end of the download")
        assert not listed(gateway)


def test_a_download_keeps_the_rate_beside_a_backlog_and_resumes_after_outages(operator):
    contents, rate = variant(1, 4 * CHUNK_BYTES), 150_000
    wanted = provide(operator.directory, contents)
    keys = {"rate_bytes_per_second": rate, "compression": "none", "topics": ["raw", "bulk"]}
    with operator.gateway(SITE, **keys) as gateway:
        operator.run("get", "status", SITE)
        gateway.cli("topic", "create", "bulk")
        for _ in range(20):
            produce(gateway, "bulk", ["x" * 1000] * 100)
        started = time.monotonic()
        leave_order(operator, SITE, operator.mirror(SITE, **keys) + declaration())
        wait_until(lambda: "waits for module" in site_page(operator), "the fleet's page")
        wait_until(lambda: received_bytes(gateway) > 2.5 * CHUNK_BYTES, "two chunks")
        assert time.monotonic() - started > 2 * CHUNK_BYTES / rate
        gateway.kill()
        gateway.start()
        wait_until(lambda: received_bytes(gateway) > 50_000, "further pieces")
        operator.centre.kill()
        operator.centre.start()
        wait_until(lambda: running_hash(gateway) == wanted, "the module")
        assert received_bytes(gateway) < 2.5 * CHUNK_BYTES
        month = gateway.metrics().total("sluice_mirror_month_bytes")
        assert month > 2 * CHUNK_BYTES


def test_a_download_costs_little_more_than_the_compressed_module(operator):
    contents = variant(1, 0)
    provide(operator.directory, contents)
    leave_order(operator, SITE, operator.mirror(SITE) + declaration())
    gateway = operator.gateway(SITE)
    gateway.settings["fleet.interval"] = "1h"
    with gateway:
        wait_until(lambda: running_hash(gateway), "the module")
        with_download = received_bytes(gateway)
        gateway.stop()
        gateway.start()
        store(gateway)
        read_until(operator.centre, TARGET, REDACTED)
        cost = (with_download - received_bytes(gateway)) / len(gzip.compress(contents))
        print(f"the download costs {cost:.2f} times the size of gzip")
        assert 0.5 < cost <= 1.1


def test_a_forged_or_lost_module_changes_nothing_until_it_is_sent_again(operator):
    text = operator.mirror(SITE) + declaration()
    forged = provide(operator.directory, variant(2))
    leave_order(operator, SITE, text)
    wanted = provide(operator.directory, variant(1))
    leave_order(operator, SITE, text)
    pieces = [record for record in read(operator.centre, TOPIC, 1) if forged.encode() in record.key]
    offsets = [
        produce(operator.centre, TOPIC, [piece.value], 1, f"{wanted}.{number}".encode())
        for number, piece in enumerate(pieces)
    ]
    index = {"bytes": len(variant(1)), "offset": offsets[0], "pieces": [len(pieces)]}
    with operator.gateway(SITE) as gateway:
        gateway.stop()
        shutil.rmtree(gateway.data_dir)
        for offset, words in ((10**6, "does not have it"), (offsets[0], "is corrupt")):
            operator.inject(
                SITE, f"module.{wanted}", json.dumps(index | {"offset": offset}).encode()
            )
            if offset == 10**6:
                gateway.start()
            wait_for_finding(gateway, words)
        store(gateway)
        assert not listed(gateway) and not read(operator.centre, TARGET)
        wait_until(lambda: "is corrupt" in site_page(operator), "the fleet's page")
        leave_order(operator, SITE, text)
        assert read_until(operator.centre, TARGET, REDACTED) == [REDACTED]
        assert running_hash(gateway) == wanted


def test_a_module_that_cannot_run_at_the_site_is_refused(operator):
    text = operator.mirror(SITE) + declaration()
    with operator.gateway(SITE) as gateway:
        wanted = provide(operator.directory, variant(1))
        assert operator.apply(SITE, text)[0] == "applied"
        provide(operator.directory, variant(2, 4 * CHUNK_BYTES))
        state, details = operator.apply(SITE, operator.mirror(SITE) + declaration(memory="94Mi"))
        assert state == "refused" and "`memory`" in details
        assert running_hash(gateway) == wanted
    for contents, words in (
        (b"text", "not a WebAssembly"),
        (variant(2)[:20_000], "invalid"),
        (variant(1, 10 << 20), "private.wasm"),
    ):
        provide(operator.directory, contents)
        assert words in leave_order(operator, SITE, text, "--dry-run")


def test_no_other_module_takes_the_place_of_the_intended_one(operator):
    text = operator.mirror(SITE) + declaration()
    provide(operator.directory, variant(1))
    namesake = declaration(name="other", file="/opt/private.wasm")
    assert "different files" in leave_order(operator, SITE, text + namesake)
    leave_order(operator, SITE, text)
    shutil.rmtree(operator.directory / "site-files")
    assert "add --overwrite" in leave_order(operator, SITE, text)
    for allowed, flags in ((text, ["--overwrite"]), (operator.mirror(SITE), [])):
        count = len(operator.records(SITE))
        leave_order(operator, SITE, allowed, *flags)
        assert len(operator.records(SITE)) > count


def test_a_backlog_waits_for_a_slow_download_and_a_second_run_does_not_repeat_it(operator):
    contents = variant(1, 140_000)
    provide(operator.directory, contents)
    with operator.gateway(SITE, rate_bytes_per_second=4000) as gateway:
        operator.run("pause", SITE, "hq")
        store(gateway)
        text = gateway.tables + declaration()
        leave_order(operator, SITE, text)
        wait_for_finding(gateway, "is paused")
        operator.run("resume", SITE, "hq")
        wait_until(lambda: "waits for module" in site_page(operator), "the fleet's page")
        pieces = read(operator.centre, TOPIC, 1)
        leave_order(operator, SITE, text)
        assert read(operator.centre, TOPIC, 1) == pieces
        wait_until(lambda: received_bytes(gateway) > 100_000, "most of the module")
        assert texts(wait_until(lambda: read(operator.centre, TARGET), "the backlog")) == [REDACTED]


def test_a_rollout_takes_a_download_for_no_problem(operator):
    sites = ["plant-7", "plant-8"]
    wanted = provide(operator.directory, variant(1, CHUNK_BYTES))
    keys = {"rate_bytes_per_second": 50_000}
    with contextlib.ExitStack() as stack:
        gateways = [stack.enter_context(operator.gateway(site, **keys)) for site in sites]
        wait_until(lambda: [row["state"] for row in operator.status()] == ["ok"] * 2, "the status")
        files = [
            operator.write(site, operator.mirror(site, **keys) + declaration()) for site in sites
        ]
        for gateway in gateways:
            store(gateway)
        assert "2 applied" in operator.run("apply", *files, "--first=1", "--watch=1s").stdout
        for gateway in gateways:
            wait_until(lambda gateway=gateway: running_hash(gateway) == wanted, "the module")


def test_one_node_downloads_and_all_run_the_module(operator):
    contents = variant(1, 2 * CHUNK_BYTES)
    wanted = provide(operator.directory, contents)
    mirror = operator.mirror(SITE)
    cluster = Cluster(operator.directory / SITE, 3, operator.node_settings())
    for node in cluster.nodes:
        node.tables = mirror
    with cluster:
        assert operator.apply(SITE, mirror + declaration())[0] == "applied"
        for node in cluster.nodes:
            wait_until(lambda node=node: running_hash(node) == wanted, "the module")
        assert sum(map(received_bytes, cluster.nodes)) < 1.2 * len(contents)


@pytest.mark.parametrize("card", ["same module", "earlier module", "backup", "between topics"])
def test_a_card_holds_back_what_an_earlier_module_has_let_through(operator, card):
    files = operator.directory / "card"
    files.mkdir()
    gateway = operator.gateway(SITE, topics=["raw", "other"])
    gateway.settings["site.files.dir"] = str(files / "site-files")
    place = {"on": "ingest"}
    if card == "between topics":
        place = {"on": "topic", "input_topic": "in", "output_topics": ["raw"]}
    gateway.tables += declaration(file=str(files / "site-files/private.wasm"), **place)
    provide(files, variant(1 if card == "same module" else 2))
    provide(operator.directory, variant(1))
    if card == "backup":
        with gateway:
            gateway.cli("topic", "create", "raw")
            operator.run("get", "status", SITE)
            gateway.stop()
            shutil.copytree(gateway.data_dir, files / "backup")
            gateway.start()
            assert operator.apply(SITE, gateway.tables)[0] == "applied"
        shutil.rmtree(gateway.data_dir)
        shutil.copytree(files / "backup", gateway.data_dir)
    else:
        assert ("bundle" in leave_order(operator, SITE, gateway.tables)) == (
            place["on"] == "ingest"
        )
    operator.centre.stop()
    with gateway:
        gateway.cli("produce", place.get("input_topic", "raw"), stdin=ORIGINAL + "\n")
        gateway.cli("produce", "other", stdin="1\n")
        read_until(gateway, "raw", REDACTED)
        operator.centre.start()
        read_until(operator.centre, f"{SITE}.other", "1")
        if card == "same module":
            read_until(operator.centre, TARGET, REDACTED)
            assert received_bytes(gateway) < len(gzip.compress(variant(1)))
        else:
            assert "held back" in "".join(findings(gateway, f"transform {NAME}"))
            assert not read(operator.centre, TARGET)


def test_a_new_card_restores_the_variables_that_a_newer_order_hides(operator):
    provide(operator.directory, variant(1))
    with operator.gateway(SITE) as gateway:
        text = operator.mirror(SITE) + declaration(var_FIELDS="ssn")
        assert operator.apply(SITE, text, "--send-variables")[0] == "applied"
        exported = operator.run("get", "site", SITE).stdout
    assert "(hidden)" in exported
    shutil.rmtree(gateway.data_dir)
    wanted = provide(operator.directory, variant(2))
    leave_order(operator, SITE, exported)
    with gateway:
        store(gateway)
        assert read_until(operator.centre, TARGET, REDACTED) == [REDACTED]
        assert running_hash(gateway) == wanted


def test_a_module_with_a_variable_reaches_three_gateways_through_apache_kafka(tmp_path):
    sites, rules = ["online", "offline", "replaced"], 'mqtt.rules = "plant/# -> raw"\n'
    with KafkaCluster(tmp_path / "kafka", 1) as kafka, contextlib.ExitStack() as stack:
        operator = Operator(tmp_path, kafka)
        # It is larger than a batch may be at the centre.
        wanted = provide(tmp_path, variant(1, 5 * CHUNK_BYTES))
        online, offline, replaced = gateways = [operator.gateway(site) for site in sites]
        for gateway in gateways:
            gateway.tables = rules + gateway.tables
            stack.enter_context(gateway)
        wait_until(lambda: len(operator.status()) == 3, "the status records")
        offline.stop()
        wait_until(lambda: "silent" in [row["state"] for row in operator.status()], "the silence")
        module = declaration(var_FIELDS="badge")
        files = [operator.write(site, rules + operator.mirror(site) + module) for site in sites]
        assert "--send-variables" in operator.run("apply", *files, check=False).stderr
        assert "2 applied, 1 offline" in operator.run("apply", *files, "--send-variables").stdout

        replaced.kill()
        shutil.rmtree(replaced.data_dir)
        replaced.tables = rules + operator.mirror("replaced", rate_bytes_per_second=400_000)
        replaced.start()
        counts = dict.fromkeys(sites, 0)

        def publish_until_running(site, gateway):
            reading = json.dumps({"badge": "secret", "number": counts[site]})
            publish(gateway.mqtt_port, [("plant/door", reading.encode())])
            counts[site] += 1
            return running_hash(gateway) == wanted

        wait_until(lambda: publish_until_running("replaced", replaced), "the new card's module")
        assert counts["replaced"] > 1
        offline.start()
        wait_until(lambda: publish_until_running("offline", offline), "the late module")
        assert publish_until_running("online", online)
        for site, count in counts.items():
            expected = [json.dumps({"badge": None, "number": number}) for number in range(count)]
            read_until(kafka, f"{site}.raw", expected[-1])
            assert texts(read(kafka, f"{site}.raw")) == expected
