"""The registry on a broker: storage, its topic, commands, logins and a cluster."""

import json
import subprocess
import threading

import pytest

from support import Broker, free_port, wait_until
from support.cluster import Cluster
from support.kafka import Connection
from support.loop_disk import LoopDisk, why_not
from support.page import get
from support.registry import Registry, avro, batch_of, listen, serialised
from support.secure import PASSWORD, Site, table

INVALID_TOPIC = 17


@pytest.mark.default
def test_versions_survive_a_kill_and_their_topic_is_protected(broker):
    registry = broker.registry
    assert registry.ask("GET", "/subjects") == []
    assert "_schemas" not in broker.cli("topic", "list").stdout
    first = registry.register("readings-value", avro("a"))
    second = registry.register("readings-value", avro("a", "b"))
    assert registry.error("POST", "/subjects/readings-value/versions", avro("c")) == 409
    registry.ask("DELETE", "/subjects/readings-value/versions/1")
    broker.kill()
    broker.start()
    assert registry.ask("GET", "/subjects/readings-value/versions") == [2]
    assert registry.register("readings-value", avro("a", "b")) == second
    assert json.loads(registry.ask("GET", f"/schemas/ids/{first}")["schema"])["name"] == "Reading"
    with Connection(broker.bootstrap) as kafka:
        refused = kafka.try_produce("_schemas", 0, batch_of(b"x", key=b"x"))
        assert refused.error_code == INVALID_TOPIC
    for command in (["delete", "_schemas"], ["alter", "_schemas", "-c", "cleanup.policy=delete"]):
        assert "internal" in broker.cli("topic", *command, check=False).stderr


def test_another_registry_keeps_the_topic_while_ours_is_off_and_is_then_taken_over(tmp_path):
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", "_schemas", "-c", "cleanup.policy=compact")
        key = b'{"keytype":"SCHEMA","subject":"old-value","version":1,"magic":1}'
        value = json.dumps({"subject": "old-value", "version": 1, "id": 7, **avro("a")}).encode()
        with Connection(broker.bootstrap) as kafka:
            kafka.produce("_schemas", 0, batch_of(None, key=b'{"keytype":"NOOP","magic":0}'))
            kafka.produce("_schemas", 0, batch_of(value, key=key))
            kafka.produce("_schemas", 0, batch_of(b"21.5", key=b"stray"))
        with pytest.raises(KeyError):
            broker.metrics().total("sluice_schema_versions")
        broker.stop()
        registry = listen(broker)
        broker.start()
        assert registry.register("old-value", avro("a")) == 7
        assert broker.metrics().total("sluice_schema_versions") == 1
        assert "offset 2" in broker.log()


def test_a_topic_that_requires_a_schema_does_not_take_the_topic_from_another_registry(tmp_path):
    with Broker(tmp_path) as broker, Connection(broker.bootstrap) as kafka:
        broker.cli("topic", "create", "_schemas", "-c", "cleanup.policy=compact")
        broker.cli("topic", "create", "t", "-c", "confluent.value.schema.validation=true")
        refused = kafka.try_produce("t", 0, batch_of(serialised(7, 1)))
        kafka.produce("_schemas", 0, batch_of(None, key=b'{"keytype":"NOOP","magic":0}'))
        assert "set schemas.listen" in refused.error_message
        wait_until(lambda: "schema registry cannot serve" in broker.status_text(), "the verdict")


def test_a_permanent_deletion_outlasts_the_compaction_of_another_registrys_keys(tmp_path):
    """Redpanda's keys have more members, and Confluent's once had another `magic`."""
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", "_schemas", "-c", "cleanup.policy=compact")
        value = json.dumps({"subject": "s", "version": 1, "id": 7, **avro("a")}).encode()
        with Connection(broker.bootstrap) as kafka:
            for rest in (b'"magic":0}', b'"magic":1,"seq":1,"node":0}'):
                key = b'{"keytype":"SCHEMA","subject":"s","version":1,' + rest
                kafka.produce("_schemas", 0, batch_of(value, key=key))
        broker.stop()
        registry = listen(broker)
        broker.start()
        for query in ("", "?permanent=true"):
            assert registry.ask("DELETE", f"/subjects/s{query}") == [1]
        with Connection(broker.bootstrap) as kafka:
            compacted = {one.key: one.value for one in kafka.read("_schemas")}
        assert set(compacted.values()) == {None}


@pytest.mark.skipif(why_not() is not None, reason=f"{why_not()}")
def test_on_a_full_disk_changes_fail_and_producers_still_get_their_ids(tmp_path):
    disk = LoopDisk(tmp_path, 256)
    broker = Broker(tmp_path, {"data.dir": str(disk.mount / "data")})
    registry, ballast = listen(broker), disk.mount / "ballast"
    large = {"schemaType": "JSON", "schema": json.dumps({"title": "x" * 200_000})}
    try:
        with broker:
            known = registry.register("known", avro("a"))
            subprocess.run(["fallocate", "--length=256M", ballast], check=False)
            wait_until(lambda: "disk is" in broker.log(), "the broker to notice")
            assert registry.error("POST", "/subjects/first/versions", large) == 50002
            assert registry.register("known", avro("a")) == known
            assert registry.error("POST", "/subjects/first/versions", avro("b")) == 50001
            ballast.unlink()
            wait_until(lambda: "first" in registry.ask("GET", "/subjects"), "the late commit")
            registry.register("second", avro("b"))
            broker.kill()
            broker.start()
            assert registry.ask("GET", "/subjects") == ["first", "known", "second"]
            assert registry.ask("GET", "/subjects/first/versions/1")["schemaType"] == "JSON"
    finally:
        disk.remove()


def test_a_topic_that_is_not_compacted_is_refused_with_the_remedy(tmp_path):
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", "_schemas")
        broker.stop()
        registry = listen(broker)
        broker.start()
        status, response = registry.send("POST", "/subjects/s/versions", avro("a"))
        assert status == 500 and "cleanup.policy=compact" in response["message"]
        wait_until(lambda: "schema registry cannot serve" in broker.status_text(), "the verdict")
        broker.cli("topic", "alter", "_schemas", "-c", "cleanup.policy=compact")
        registry.register("s", avro("a"))


@pytest.mark.default
def test_the_commands_and_the_page_show_records_as_json(broker, tmp_path):
    address = ["--registry", broker.registry.address]
    file = tmp_path / "reading.avsc"
    file.write_text(avro("kelvin")["schema"], encoding="utf-16")
    registered = broker.cli("schema", "register", "t-value", file, "--output=json", *address)
    schema_id = json.loads(registered.stdout)["id"]
    assert f"{schema_id}" in broker.cli("schema", "list", *address).stdout
    assert "kelvin" in broker.cli("schema", "get", "--id", f"{schema_id}", *address).stdout
    assert broker.cli("schema", "check", "t-value", file, *address).stdout == "compatible\n"
    file.write_text(avro("other")["schema"])
    assert (
        "field other"
        in broker.cli("schema", "check", "t-value", file, *address, check=False).stderr
    )
    misnamed = file.rename(tmp_path / "reading.json")
    refused = broker.cli("schema", "register", "t-value", misnamed, *address, check=False)
    assert "reading.json (--type json): Invalid schema" in refused.stderr
    broker.cli("topic", "create", "t")
    with Connection(broker.bootstrap) as kafka:
        kafka.produce("t", 0, batch_of(serialised(schema_id, 21), b"plain", serialised(9, 1)))
    shown = broker.cli("consume", "t", "-e", "--decode", "-f", r"%v{json}\n", *address)
    assert shown.stdout.splitlines()[:2] == [json.dumps('{"kelvin":21}'), '"plain"']
    assert "schema 9" in shown.stderr
    assert "kelvin" in get(broker, "/ui/records", topic="t").text
    assert "<svg" in get(broker, "/ui/records", topic="t", field="kelvin").body


def test_logins_rules_and_the_audit_trail(tmp_path):
    site, address = Site(tmp_path), f"127.0.0.1:{free_port()}"
    keys = {"name": "schemas", "protocol": "schemas", "listen": address, "authentication": "sasl"}
    keys |= {"tls.certificate": site.tls / "gateway.pem", "tls.key": site.tls / "gateway.key"}
    site.tables += table("listener", keys)
    with site:
        site.add_user("root")
        site.add_user("ada")
        root, ada = (Registry(address, (one, PASSWORD), site.context()) for one in ("root", "ada"))
        assert Registry(address, None, site.context()).send("GET", "/subjects")[0] == 401
        secret = root.register("secret-value", avro("s"))
        own = root.register("own-value", avro("a"))
        site.allow("ada", "read", "--topic", "own")
        assert ada.ask("GET", "/subjects") == ["own-value"]
        assert ada.ask("GET", f"/schemas/ids/{own}")["schema"]
        for method, path, body in [
            ("GET", f"/schemas/ids/{secret}", None),
            ("GET", "/subjects/secret-value/versions/1", None),
            ("POST", "/subjects/own-value/versions", avro("a", "b")),
            ("DELETE", "/subjects/own-value", None),
            ("PUT", "/config", {"compatibility": "NONE"}),
        ]:
            assert ada.error(method, path, body) == 40301, path
        site.allow("ada", "write", "--subject", "own-", "--prefixed")
        ada.register("own-value", avro("a", "b"))
        site.audited(user="ada", request="POST /subjects/own-value/versions", result="ok")
        site.audited(user="ada", request="DELETE /subjects/own-value", operation="Delete")
        login = ["--username=ada", "--password-file", site.password_file]
        listed = site.cli("schema", "ls", "--registry", ada.url, "--tls-ca", site.authority, *login)
        assert "own-value" in listed.stdout and "secret" not in listed.stdout


def test_a_full_registry_refuses_new_schemas_and_says_so(broker):
    statuses = []
    for number in range(24):
        body = {"schemaType": "JSON", "schema": json.dumps({"title": f"{number}" * 100_000})}
        statuses.append(broker.registry.send("POST", f"/subjects/s{number}/versions", body)[0])
    assert statuses[0] == 200 and statuses[-1] == 422
    wait_until(lambda: "schema registry refused" in broker.status_text(), "the verdict")
    for query in ("", "?permanent=true"):
        broker.registry.ask("DELETE", f"/subjects/s12{query}")
    broker.registry.register("small", avro("a"))


def test_every_node_serves_it_over_a_failover_and_a_deposed_leader_serves_nothing_old(tmp_path):
    cluster = Cluster(tmp_path)
    registries = {node: listen(node) for node in cluster.nodes}
    with cluster:
        ids = {}

        def register(node, name):
            ids[name] = registries[node].register("s", avro("a", name))

        threads = [
            threading.Thread(target=register, args=(node, f"f{node.index}_{number}"))
            for number in range(3)
            for node in cluster.nodes
        ]
        for step in (threading.Thread.start, threading.Thread.join):
            for thread in threads:
                step(thread)
        assert len(set(ids.values())) == 9
        old = cluster.leader("_schemas")
        assert registries[old].ask("GET", "/subjects/s/versions") == list(range(1, 10))
        old.pause()
        assert registries[cluster.others(old)[0]].ask("GET", "/subjects") == ["s"]
        new = cluster.leader("_schemas", among=cluster.others(old))
        register(new, "late")
        old.resume()
        status, latest = registries[old].send("GET", "/subjects/s/versions/latest")
        assert status == 500 or latest["id"] == ids["late"]
        new.kill()
        for node in cluster.others(new):
            path = f"/schemas/ids/{ids['late']}"
            wait_until(lambda n=node, p=path: registries[n].send("GET", p)[0] == 200, "the schema")
