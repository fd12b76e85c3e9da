"""Status records of gateways, and `sluice fleet status` at the centre."""

import contextlib
import itertools
import json
import socket
import statistics
import time

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.cluster import Cluster
from support.fleet_status import TOPIC, exporter, simulate
from support.kafka import Connection
from support.kafka_cluster import KafkaCluster
from support.mirror_tables import completed
from support.monitoring import alert_queries, dashboard_queries, metrics_of
from support.producers import produce
from support.relay import Relay
from support.transforms import read, read_until

LONG_TOPIC = "vibration-" * 20
# The size of a debug build alone can draw a warning, which would come first.
DEBUG_MEMORY = {"memory": "250M"}


def table(bootstrap, site, keys="", interval="1s"):
    head = f'[[mirror]]\nname = "hq"\nbootstrap = "{bootstrap}"\nsite = "{site}"\n'
    return completed(f'{head}status.interval = "{interval}"\n{keys}')


def status(centre, *flags):
    return run_sluice("fleet", "status", "--brokers", centre.bootstrap, *flags)


def rows(centre):
    return json.loads(status(centre, "--output", "json").stdout)


def wait_for(centre, site, holds):
    def find():
        return next((one for one in rows(centre) if one["site"] == site and holds(one)), None)

    return wait_until(find, f"a status of {site}")


def count(metrics, state):
    is_up = metrics.total("sluice_fleet_centre_up") == 1
    return metrics.total("sluice_fleet_gateways", state=state) if is_up else None


@pytest.mark.default
def test_a_gateway_reports_and_is_listed_first_once_it_is_silent(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        assert rows(centre) == [] and "status.interval" in status(centre).stderr
        with Broker(tmp_path / "gateway", tables=table(centre.bootstrap, "plant/7")) as gateway:
            row = wait_for(centre, "plant/7", lambda one: one["state"] == "ok")
            assert row["version"] in run_sluice("--version").stdout
            assert 0 <= row["disk_free_bytes"] < row["disk_bytes"]
            assert (row["host"], row["settings_revision"]) == (socket.gethostname(), 0)
            gateway.cli("site", "apply", "-", stdin=gateway.tables)
            wait_for(centre, "plant/7", lambda one: one["settings_revision"] == 1)
            listed = status(centre).stdout
            assert socket.gethostname() in listed and "revision 1" in listed
            gateway.kill()
        simulate(centre, [("a", {})])
        wait_for(centre, "plant/7", lambda one: one["state"] == "silent")
        assert [one["site"] for one in rows(centre)] == ["plant/7", "a"]
        assert "1 silent, 0 error, 0 warning, 1 ok" in status(centre).stdout


def test_lag_and_its_cause_reach_the_centre(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TOPIC)
        tables = table(centre.bootstrap, "a", "create.topics = false\n")
        with Broker(tmp_path / "gateway", DEBUG_MEMORY | {"shards": 2}, tables) as gateway:
            gateway.cli("topic", "create", "raw", "--partitions", 2)
            for partition in range(2):
                produce(gateway, "raw", ["x", "y"], partition)
            row = wait_for(centre, "a", lambda one: one["lag_records"] == 4 and one["problem"])
            assert "topic raw does not exist" in row["problem"]
            centre.cli("topic", "create", "raw")
            wait_for(centre, "a", lambda one: (one["state"], one["lag_records"]) == ("ok", 0))


@pytest.mark.default
def test_findings_reach_the_centre_whole_and_a_healthy_record_has_none(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TOPIC)
        tables = table(centre.bootstrap, "a", "create.topics = false\n")
        with Broker(tmp_path / "gateway", DEBUG_MEMORY, tables) as gateway:
            wait_for(centre, "a", lambda row: row["state"] == "ok")
            healthy = json.loads(read(centre, TOPIC)[-1].value)
            assert not {"findings", "problem", "problems"} & set(healthy)
            gateway.cli("topic", "create", LONG_TOPIC)
            produce(gateway, LONG_TOPIC, ["x"])
            row = wait_for(centre, "a", lambda row: LONG_TOPIC in (row["problem"] or ""))
            checks = gateway.admin_json("/status")["checks"]
            [local] = [check for check in checks if check["name"] == "mirror hq"]
            [sent] = [check for check in row["findings"] if check["name"] == "mirror hq"]
            assert sent["advice"] == local["advice"]
            assert sent["detail"].split("; lag")[0] == local["detail"].split("; lag")[0]
            assert "cannot deliver topic…" in status(centre).stdout
            assert " ".join(sent["advice"].split()) in " ".join(status(centre, "a").stdout.split())


def test_one_site_is_selected_and_an_unknown_one_is_an_error(tmp_path):
    with Broker(tmp_path) as centre:
        centre.cli("topic", "create", TOPIC)
        simulate(centre, [("a", {}), ("a", {"node": 2, "age_ms": 7_200_000}), ("ab", {})])
        selected = json.loads(status(centre, "a", "--output", "json").stdout)
        assert [(row["site"], row["node"]) for row in selected] == [("a", 2), ("a", 1)]
        assert [check["name"] for row in selected for check in row["findings"]] == ["silent"]
        unknown = run_sluice("fleet", "status", "b", "--brokers", centre.bootstrap, check=False)
        assert unknown.returncode == 1 and "no status record of site b" in unknown.stderr


def test_a_dead_letter_is_a_warning_and_a_missing_topic_is_no_healthy_fleet(tmp_path):
    with Broker(tmp_path / "centre") as centre, exporter(centre) as scrape:
        # Longer than the exporter's first read.
        time.sleep(3)
        assert scrape().total("sluice_fleet_centre_up") == 0
        centre.cli("topic", "create", "raw", "-c", "max.message.bytes=200")
        tables = table(centre.bootstrap, "a", 'compression = "none"\n')
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            gateway.cli("topic", "create", "raw")
            produce(gateway, "raw", ["x" * 1000])
            row = wait_for(centre, "a", lambda one: "raw.dead-letter" in (one["problem"] or ""))
            assert row["state"] == "warning"
            wait_until(lambda: count(scrape(), "warning") == 1, "the exporter to show it")


def test_a_missing_status_topic_is_logged_and_delays_no_records(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "raw")
        tables = table(centre.bootstrap, "a", "create.topics = false\n", "1h")
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            wait_until(lambda: "failed to send the status record" in gateway.log(), "the warning")
            gateway.cli("topic", "create", "raw")
            produce(gateway, "raw", ["x"])
            read_until(centre, "raw", "x")
            centre.cli("topic", "create", TOPIC)
            wait_for(centre, "a", lambda one: one["state"] == "ok")


def test_an_outage_leaves_no_backlog_of_status_records(tmp_path):
    centre = Broker(tmp_path / "centre")
    with contextlib.closing(Relay(centre.bootstrap)) as relay:
        centre.settings["kafka.advertise"] = relay.bootstrap
        gateway = Broker(tmp_path / "gateway", tables=table(relay.bootstrap, "a"))
        with centre:
            centre.cli("topic", "create", TOPIC)
            relay.cut()
            with gateway:
                time.sleep(6)
                relay.mend()
                first = wait_until(lambda: read(centre, TOPIC), "a status record")[0]
                assert json.loads(first.value)["uptime"] >= 4


def test_foreign_records_are_skipped_and_texts_stay_text(tmp_path):
    hostile = 'a"\\\n\x1b[2J'
    with Broker(tmp_path) as centre:
        centre.cli("topic", "create", TOPIC)
        produce(centre, TOPIC, ["no key"])
        produce(centre, TOPIC, ["{", "[]", '{"v":2}', '{"v":1,"ttl":-1}'], key=b"bad/1")
        gateways = [(hostile, {"health": "new", "problem": hostile, "disk": 0, "uptime": 0})]
        simulate(centre, [*gateways, ("retired", {})])
        tombstone = '{"key":"retired/1","value":null}\n'
        centre.cli("produce", TOPIC, "-f", "json", stdin=tombstone)
        listed = status(centre)
        assert "skipped 5 records" in listed.stderr and "\x1b" not in listed.stdout
        assert [one["state"] for one in rows(centre)] == ["warning"]
        with exporter(centre) as scrape:
            wait_until(lambda: count(scrape(), "warning") == 1, "the gateway")
            shown = 'a"\\\ufffd\ufffd[2J'
            assert scrape().total("sluice_fleet_gateway_state", site=shown) == 1
            centre.kill()
            wait_until(lambda: scrape().total("sluice_fleet_centre_up") == 0, "the outage")
            centre.start()
            simulate(centre, [("new", {})])
            wait_until(lambda: count(scrape(), "ok") == 1, "the new gateway")


@pytest.mark.parametrize("line", ['status.interval = "0"', 'status.topic = "{site}"'])
def test_a_wrong_key_is_named(tmp_path, line):
    file = tmp_path / "sluice.toml"
    file.write_text(f'[[mirror]]\nname = "hq"\nbootstrap = "127.0.0.1:1"\n{line}\n')
    checked = run_sluice("config", "check", file, check=False)
    assert checked.returncode == 2 and line.split()[0] in checked.stderr


def test_each_node_of_a_cluster_reports(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        site = Cluster(tmp_path / "site")
        for node in site.nodes:
            node.tables = table(centre.bootstrap, "a")

        def states():
            return [(one["node"], one["state"]) for one in rows(centre)]

        with site:
            wait_until(lambda: states() == [(1, "ok"), (2, "ok"), (3, "ok")], "three nodes")
            site.nodes[2].kill()
            expected = [(3, "silent"), (1, "warning"), (2, "warning")]
            wait_until(lambda: states() == expected, "the lost node")


def test_ten_thousand_gateways_at_apache_kafka(tmp_path):
    with KafkaCluster(tmp_path / "centre", 1) as centre:
        with Broker(tmp_path / "gateway", tables=table(centre.bootstrap, "plant-7")):
            wait_for(centre, "plant-7", lambda one: one["state"] == "ok")
            link_bytes = link_bytes_per_record(centre)
        print(f"{link_bytes} bytes for each status record")
        assert 200 < link_bytes < 500
        described = run_sluice("topic", "describe", TOPIC, "--brokers", centre.bootstrap).stdout
        assert "compact" in described and "LogAppendTime" in described
        odd = {
            "g17": {"ttl": 0},
            "g9000": {"health": "error", "problem": "the disk is full"},
            "g5": {"offset_ms": -86_400_000},
            "g77": {"lag": 5, "lag_age": 30},
        }
        sites = [f"g{number}" for number in range(10_000)]
        for _ in range(9):
            simulate(centre, [(site, {"health": "error"}) for site in sites])
        simulate(centre, [(site, odd.get(site, {})) for site in sites] + [("plant-7", None)])
        wait_for(centre, "g17", lambda one: one["state"] == "silent")
        began = time.monotonic()
        listed = rows(centre)
        print(f"100,000 records of 10,000 gateways listed in {time.monotonic() - began:.1f} s")
        assert sorted(one["site"] for one in listed) == sorted(sites)
        assert [one["site"] for one in listed[:4]] == list(odd)
        assert [one["state"] for one in listed[:4]] == ["silent", "error", "warning", "ok"]
        assert listed[3]["written_bytes_per_day"] == 86_400_000
        with exporter(centre) as scrape:
            wait_until(lambda: count(scrape(), "ok") == 9997, "all gateways")
            simulate(centre, [("g17", {})])
            wait_until(lambda: count(scrape(), "ok") == 9998, "the gateway that is back")
            metrics = scrape()
        print(f"{len(metrics.samples)} series")
        named = set().union(*map(metrics_of, alert_queries() + dashboard_queries()))
        served = {sample.name for sample in metrics.samples}
        assert {name for name in named if name.startswith("sluice_fleet_")} <= served


def test_the_exporter_outlasts_silent_clients_and_refuses_bad_requests(tmp_path):
    port = free_port()
    with Broker(tmp_path) as centre, exporter(centre, port), contextlib.ExitStack() as stack:

        def connect():
            return stack.enter_context(socket.create_connection(("127.0.0.1", port), 30))

        silent = [connect() for _ in range(32)]
        for request, status in [
            (b"GET /metrics?a=b HTTP/1.0\r\n\r\n", 200),
            (b"POST /metrics HTTP/1.1\r\n\r\n", 404),
            (b"GET / HTTP/1.1\r\n\r\n", 200),
            (b"POST / HTTP/1.1\r\n\r\n", 404),
            (b"GET /other HTTP/1.1\r\n\r\n", 404),
            (b"\x16\x03\x01\r\n\r\n", 400),
            (b"GET /metrics HTTP/1.1\r\nA: ".ljust(32 << 10, b"a"), 431),
        ]:
            client = connect()
            client.sendall(request)
            client.shutdown(socket.SHUT_WR)
            assert int(client.recv(100).split()[1]) == status, request[:40]
        assert [client.recv(1) for client in silent] == [b""] * 32


def link_bytes_per_record(centre):
    """The median growth of the link's byte count from one record of an idle gateway to the next."""

    def counts():
        with Connection(centre.bootstrap) as connection:
            records = [one for index in range(6) for one in connection.read(TOPIC, index)]
        return [json.loads(one.value)["month"] for one in records]

    wait_until(lambda: len(counts()) > 8, "some status records")
    return statistics.median_low(after - before for before, after in itertools.pairwise(counts()))
