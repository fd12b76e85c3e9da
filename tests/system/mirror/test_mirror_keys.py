"""A new mirror never guesses where its records go, and an upgrade moves no existing one."""

import json
import tomllib

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.cluster import Cluster
from support.kafka import Connection
from support.old_releases import old_binary
from support.readers import FAST_RETENTION
from support.site_settings import apply, export, refusal, reload, reloadable

SITE, TARGET = 'site = "north"\n', 'target = "{site}.{topic}"\n'


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as broker:
        yield broker


def mirror(centre, keys="", name="hq"):
    return f'[[mirror]]\nname = "{name}"\nbootstrap = "{centre.bootstrap}"\nlinger.ms = 0\n{keys}'


def topics(broker):
    listed = json.loads(broker.cli("topic", "list", "--output=json").stdout)
    return {topic["name"] for topic in listed}


def origins(centre, topic, count):
    """The `_o` headers of a target, which must come to have exactly so many records."""

    def arrived():
        with Connection(centre.bootstrap) as kafka:
            records = kafka.read(topic) if topic in topics(centre) else []
        return len(records) >= count and records

    records = wait_until(arrived, f"{count} records in {topic}")
    assert len(records) == count
    return [dict(record.headers)["_o"] for record in records]


def checks(gateway):
    return {check["name"]: check for check in gateway.admin_json("/status")["checks"]}


def warnings(gateway):
    return [check["detail"] for check in checks(gateway).values() if check["status"] != "ok"]


@pytest.mark.default
def test_a_mirror_without_a_target_holds_its_records_until_it_has_one(tmp_path, centre):
    gateway = reloadable(Broker(tmp_path / "gateway", FAST_RETENTION, mirror(centre, SITE)))
    checked = run_sluice("config", "check", gateway.write_config())
    assert "mirror hq has no `target`" in checked.stderr
    with gateway:
        gateway.cli("topic", "create", "t", "-c", "retention.ms=1", "-c", "segment.ms=1")
        gateway.cli("produce", "t", stdin="1\n2\n")
        # The restart must not take the directory for that of an older release.
        gateway.stop()
        gateway.start()
        held = "mirror hq has no `target`, so it holds its records and sends nothing"
        assert held in gateway.cli("status", check=False).stdout
        assert held in gateway.log()
        assert not topics(centre)

        gateway.tables += TARGET
        assert reload(gateway) is None
        assert all(origin.startswith(b"north/t/") for origin in origins(centre, "north.t", 2))
        assert held not in warnings(gateway) and "settings hq" not in checks(gateway)
    assert run_sluice("config", "check", gateway.config_file).stderr == ""


@pytest.mark.default
def test_an_apply_names_the_missing_keys(tmp_path, centre):
    with Broker(tmp_path / "gateway") as gateway:
        assert "has no `site` and no `target`" in refusal(gateway, mirror(centre), "--force")
        assert "has no `site` (" in refusal(gateway, mirror(centre, TARGET))
        apply(gateway, mirror(centre, SITE + TARGET))
        assert "has no `target` (" in refusal(gateway, mirror(centre, SITE))


def test_a_mirror_that_holds_its_records_blocks_no_other_change(tmp_path, centre):
    with Broker(tmp_path / "gateway", tables=mirror(centre)) as gateway:
        outcome = apply(gateway, 'mqtt.rules = "a/# -> a"\n' + mirror(centre))
        assert "mirror hq has no `site`" in str(outcome["warnings"])
        assert "has no `site`" in gateway.cli("mirror", "verify", "hq", check=False).stderr


def test_the_flag_of_the_site_counts_for_every_mirror_without_one(tmp_path, centre):
    gateway = Broker(tmp_path / "gateway", tables=mirror(centre, TARGET))
    gateway.environment["SLUICE_SITE_NAME"] = "south"
    with gateway:
        gateway.cli("produce", "t", stdin="1\n")
        origins(centre, "south.t", 1)
        added = mirror(centre, 'target = "b.{site}"\n', "b") + mirror(centre, SITE + TARGET, "c")
        apply(gateway, mirror(centre, TARGET) + added)
        gateway.stop()
        gateway.start()
        gateway.cli("produce", "t", stdin="2\n")
        for topic in ("south.t", "b.south", "north.t"):
            origins(centre, topic, 2)
        assert "has no" not in gateway.log()


def test_the_flag_of_the_centre_needs_that_of_the_site(tmp_path, centre):
    with Broker(tmp_path / "gateway", {"mirror.to": centre.bootstrap}) as gateway:
        assert "--site NAME" in checks(gateway)["mirror headquarters"]["advice"]
        assert "readings go to" not in gateway.log()


@pytest.mark.parametrize("keys", ["", 'client.id = "north"\n'])
def test_the_doctor_remarks_on_a_bridge_without_a_client_id(tmp_path, keys):
    bridge = f'[[mqtt.bridge]]\nname = "b"\naddress = "127.0.0.1:{free_port()}"\nfilters = "a"\n'
    file = Broker(tmp_path, tables=bridge + keys).write_config()
    report = json.loads(run_sluice("doctor", "-c", file, "--output=json", check=False).stdout)
    remarks = [check["status"] for check in report["checks"] if check["name"] == "client id b"]
    assert remarks == ([] if keys else ["ok"])


@pytest.mark.parametrize("is_applied", [False, True])
def test_an_upgrade_and_a_rollback_change_nothing_at_the_centre(tmp_path, centre, is_applied):
    table = mirror(centre)
    gateway = Broker(tmp_path / "gateway", {"site.name": "unused"}, "" if is_applied else table)
    gateway.program = old_binary()
    with gateway:
        if is_applied:
            apply(gateway, table)
        gateway.cli("produce", "t", stdin="0\n")
        [first] = origins(centre, "t", 1)
        for count, program in enumerate([None, old_binary(), None], 2):
            gateway.stop()
            gateway.program = program
            gateway.start()
            gateway.cli("produce", "t", stdin="1\n")
            assert origins(centre, "t", count)[-1][:-8] == first[:-8]
        assert topics(centre) == {"t"} and "has no `" not in gateway.log()
        assert checks(gateway)["settings hq"]["status"] == "ok"
        assert "mirror new has no `target`" in refusal(gateway, table + mirror(centre, "", "new"))


def test_a_cluster_records_once_and_agrees_with_its_older_members(tmp_path, centre):
    cluster = Cluster(tmp_path / "site", 3)
    for node in cluster.nodes:
        node.program, node.tables = old_binary(), mirror(centre)
    with cluster:
        cluster.create_topic("t", 1)
        cluster.cli("produce", "t", stdin="0\n")
        [first] = origins(centre, "t", 1)
        for count, node in enumerate(cluster.nodes, 2):
            node.stop()
            node.program = None
            cluster.start(node)
            cluster.wait_until_in_sync("t")
            cluster.cli("produce", "t", stdin="1\n")
            assert origins(centre, "t", count)[-1][:-8] == first[:-8]
            assert "settings differ" not in str(warnings(node))

        # A mirror that is added later is new, also if its node has just been restarted.
        last = cluster.nodes[-1]
        last.stop()
        last.tables += mirror(centre, "", "new")
        cluster.start(last)
        assert "mirror new has no `site` and no `target`" in str(warnings(last))
        kept = [tomllib.loads(export(node))["mirror"][0] for node in cluster.nodes]
        assert kept == [kept[0]] * 3
        assert (kept[0]["target"], kept[0]["headers"]) == ("{topic}", "binary")
