"""One gateway changes its site settings while it runs: SIGHUP and `sluice site apply`."""

import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support import Broker, run_sluice, wait_until
from support.broker_process import free_port
from support.forwarding import LimitedBroker, bridge_table
from support.kafka import Connection, batch
from support.mqtt_client import Client
from support.producers import produce, records_of
from support.secure import Site, secret_file, table
from support.site_settings import apply, export, origins, refusal, reload, reloadable
from support.transforms import deploy_builtin, module, read, read_until, texts

PUBACK = 4


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield centre


@pytest.fixture
def gateway(tmp_path):
    """Not started."""
    (tmp_path / "files").mkdir()
    return reloadable(Broker(tmp_path / "gateway", {"site.files.dir": str(tmp_path / "files")}))


def mirror(bootstrap, *topics, **keys):
    defaults = {"name": "hq", "bootstrap": bootstrap, "topics": topics, "linger.ms": 5}
    return table("mirror", defaults | keys)


def redaction(field, name="private"):
    keys = {"builtin": "redact", "on": "ingest", "input.topic": "a", "var.FIELDS": field}
    return table("transform", {"name": name} | keys)


def change(gateway, way, text):
    if way == "apply":
        assert apply(gateway, text)["nodes_in_force"] == [1]
    else:
        gateway.tables = text
        assert reload(gateway) is None


@pytest.mark.default
@pytest.mark.parametrize(("way", "shards"), [("reload", 1), ("apply", 2)])
def test_each_kind_of_setting_changes_under_connected_clients(gateway, centre, way, shards):
    gateway.settings["shards"] = shards
    with gateway, LimitedBroker() as cloud, Connection(gateway.bootstrap) as producer:
        gateway.cli("topic", "create", "a")
        sensor, expected = Client(gateway.mqtt_port, "sensor"), ['{"x":0,"y":0}']
        producer.produce("a", 0, batch(records_of(expected)))
        for number, field in enumerate("xy", 1):
            text = f'mqtt.rules = "plant/# -> {field}"\n' + redaction(field)
            text += bridge_table(cloud.port, **{"forward.prefix": f"{field}/"})
            # The second change ends the redaction of the first.
            change(gateway, way, text + mirror(centre.bootstrap, "a", field, unredacted=["a"]))
            value = f'{{"x":{number},"y":{number}}}'
            producer.produce("a", 0, batch(records_of([value])))
            expected.append(value.replace(f'"{field}":{number}', f'"{field}":null'))
            sensor.publish("plant/1", field.encode(), qos=1, packet_id=number)
            sensor.expect(PUBACK, number)
            assert read_until(centre, "a", expected[-1]) == expected
            assert read_until(centre, field, field) == [field]
            arrival = (f"{field}/plant/1", field.encode(), False)
            wait_until(lambda one=arrival: one in cloud.arrivals, "the bridge")
        origin = "site apply, revision 2" if way == "apply" else f"file {gateway.config_file} line"
        for key in ["mqtt.rules", "mirror[hq].topics", "transform[private].on"]:
            assert origins(gateway)[key].startswith(origin)


@pytest.mark.default
def test_a_bad_file_changes_nothing_and_names_its_line(gateway, tmp_path):
    unknown_mirror = {"builtin": "keep", "var.FIELDS": "x", "on": "mirror", "mirror": "none"}
    no_module = {"file": tmp_path / "files/none.wasm", "on": "ingest"}
    no_password = {"username": "u", "password.file": str(tmp_path / "files/none")}
    loop = {"builtin": "keep", "var.FIELDS": "x", "output.topics": "deployed"}
    mistakes = [
        ("[[mirror]\n", 1),
        (mirror("127.0.0.1:1", "a", lingr=1), 6),
        (bridge_table(gateway.mqtt_port), 3),
        (bridge_table(free_port(), **no_password), 6),
        (table("transform", {"name": "t", "input.topic": "b"} | unknown_mirror), 2),
        (table("transform", {"name": "t", "input.topic": "b"} | no_module), 4),
        (table("transform", {"name": "t", "input.topic": "b"} | loop), 2),
    ]
    gateway.tables = redaction("x")
    with gateway:
        deploy_builtin(gateway, "first", "redact", "--var FIELDS=x -i deployed -o b")
        before = export(gateway)
        for text, line in mistakes:
            assert re.search(rf"line {line}\b", refusal(gateway, text)), text
            gateway.tables = text
            assert f"sluice.toml line {len(gateway.settings) + line}" in reload(gateway)
            assert export(gateway) == before
        assert "the last reload was refused" in gateway.status_text()
        assert "not a site setting" in refusal(gateway, 'memory = "1G"')
        assert "empty" in refusal(gateway, "")
        change(gateway, "reload", redaction("y"))
        assert "reload" not in gateway.status_text()


@pytest.mark.default
def test_applied_settings_outlast_a_crash_and_roll_back_to_the_files(gateway, centre):
    gateway.tables = mirror(centre.bootstrap, "a")
    with gateway:
        for topic in "ab":
            gateway.cli("topic", "create", topic)
            produce(gateway, topic, ["1"])
        read_until(centre, "a", "1")
        gateway.cli("mirror", "pause", "hq")
        produce(gateway, "a", ["2", "3"])
        original = export(gateway)
        edited = original.replace('["a"]', '["b"]')
        (planned,) = apply(gateway, edited, "--dry-run")["changes"]
        assert planned["lines"] == ['- topics = ["a"]', '+ topics = ["b"]']
        assert planned["waiting_records"] >= 2
        assert "forget" in " ".join(planned["effects"])
        assert export(gateway) == original
        assert apply(gateway, edited)["committed"]
        assert not apply(gateway, edited)["committed"]
        gateway.kill()
        gateway.start()
        gateway.cli("mirror", "resume", "hq")
        assert read_until(centre, "b", "1") == read_until(centre, "a", "1") == ["1"]
        assert reload(gateway) is None
        gateway.tables = mirror(centre.bootstrap, "a", "b")
        assert "applied settings are in force" in reload(gateway)
        gateway.stop()
        gateway.start()
        assert "applied settings are in force" in gateway.status_text()
        gateway.cli("site", "rollback")
        assert '["a", "b"]' in export(gateway)
        assert "applied settings" not in gateway.status_text()
        assert read_until(centre, "a", "3") == ["1", "2", "3"]
        assert "nothing to roll back" in gateway.cli("site", "rollback", check=False).stderr


@pytest.mark.default
def test_a_changed_uplink_is_tried_and_gets_no_other_secret(gateway, tmp_path):
    def login(address, file, *topics):
        keys = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256"}
        keys |= {"sasl.username": "root", "sasl.password.file": file}
        return mirror(address, "a", *topics, **keys)

    with Site(tmp_path / "centre") as centre:
        centre.add_user("root")
        address, closed = centre.address("scram"), free_port()
        gateway.tables = login(address, centre.password_file)
        with gateway:
            apply(gateway, login(address, centre.password_file, "b"))
            for text in [
                login(f"127.0.0.1:{closed}", centre.password_file),
                login(address, secret_file(tmp_path / "other", "other")),
            ]:
                assert "site.files.dir" in refusal(gateway, text, "--force")
            wrong = login(address, secret_file(tmp_path / "files/wrong", "wrong"))
            assert "mirror hq cannot connect" in refusal(gateway, wrong)
            assert "bridge cloud cannot" in refusal(gateway, bridge_table(closed), "--dry-run")
            apply(gateway, wrong, "--force")
            apply(gateway, login(address, shutil.copy(centre.password_file, tmp_path / "files")))
            gateway.cli("topic", "create", "a")
            produce(gateway, "a", ["1"])
            read_until(centre, "a", "1")


@pytest.mark.default
def test_a_change_needs_alter_and_is_audited(tmp_path):
    with Site(tmp_path) as site:
        site.add_user("ada")
        site.allow("ada", "describe", "--cluster")
        for method, path in [("GET", ""), ("POST", "/apply"), ("POST", "/rollback")]:
            assert site.https(method, f"/site{path}", "ada") == 403
        site.allow("ada", "alter", "--cluster")
        login = [f"--admin=https://{site.address('admin')}", f"--tls-ca={site.authority}"]
        login += ["--username=ada", f"--password-file={site.password_file}"]
        apply(site, redaction("x"), *login)
        assert "ada" in str(site.audited(detail="revision 1: add transform private"))


def test_a_daemon_reloads(gateway):
    gateway.prefix = ["setsid"]
    with gateway:
        change(gateway, "reload", redaction("x"))
        assert "private" in export(gateway)


def test_each_record_goes_to_one_output_while_the_outputs_change(gateway):
    def copy(number):
        keys = {"name": "c", "builtin": "keep", "var.FIELDS": "n", "input.topic": "a"}
        return table("transform", keys | {"output.topics": f"out{number}"})

    def outputs():
        return [one for number in range(20) for one in texts(read(gateway, f"out{number}"))]

    with gateway, ThreadPoolExecutor(1) as pool:
        gateway.cli("topic", "create", "a")
        changes, values = [pool.submit(apply, gateway, copy(number)) for number in range(20)], []
        while not changes[-1].done():
            values.append(f'{{"n":{len(values)}}}')
            produce(gateway, "a", values[-1:])
        assert all(one.result()["committed"] for one in changes)
        wait_until(lambda: values[-1] in outputs(), "the last output")
        assert outputs() == values


def test_a_reload_takes_the_new_contents_of_a_module(gateway, tmp_path):
    file = shutil.copy(module("identity"), tmp_path / "m.wasm")
    keys = {"name": "m", "file": file, "input.topic": "a", "output.topics": "b"}
    gateway.tables = table("transform", keys | {"var.FIELDS": "ssn"})
    with gateway:
        gateway.cli("topic", "create", "a")
        produce(gateway, "a", ['{"n":1,"ssn":1}'])
        read_until(gateway, "b", '{"n":1,"ssn":1}')
        shutil.copy(module("redact"), file)
        assert reload(gateway) is None
        produce(gateway, "a", ['{"n":2,"ssn":2}'])
        assert len(read_until(gateway, "b", '{"n":2,"ssn":null}')) == 2
        assert "ssn" not in export(gateway)
        assert apply(gateway, export(gateway))["changes"] == []


def test_a_first_mirror_is_refused_unless_it_fits(gateway, centre):
    gateway.settings["memory"] = "64M"
    with gateway:
        gateway.cli("topic", "create", "many", "--partitions", 6000)
        text = mirror(centre.bootstrap, "*")
        assert "raise `memory`" in refusal(gateway, text, "--force")
        gateway.cli("topic", "delete", "many")
        apply(gateway, text)
        for _ in range(2):
            assert gateway.cli("topic", "create", "x", "--partitions", 6000, check=False).returncode
            gateway.kill()
            gateway.start()
        gateway.cli("site", "rollback")
        gateway.cli("topic", "create", "x", "--partitions", 6000)


@pytest.mark.timeout(3600)
def test_a_thousand_reloads_stay_inside_the_memory_limit(gateway, centre):
    def usage():
        process = Path(f"/proc/{gateway.process.pid}")
        fields = re.findall(r"(VmHWM|RssAnon|Threads):\s+(\d+)", (process / "status").read_text())
        return {key: int(value) for key, value in fields} | {"files": len([*process.glob("fd/*")])}

    count, values = int(os.environ.get("RELOADS", 1000)), []
    copy = {"name": "copy", "file": module("identity"), "input.topic": "a", "output.topics": "b"}
    with gateway, LimitedBroker() as cloud:
        gateway.cli("topic", "create", "a")
        sensor = Client(gateway.mqtt_port, "sensor", keep_alive=0)
        for number in range(1, count + 1):
            text = f'mqtt.rules = "plant/# -> a; other/{number} -> a"\n' + redaction(f"f{number}")
            if number % 10 != 5:
                keys = {"unredacted": ["*"]}
                text += mirror(centre.bootstrap, "a", "b", **keys, **{"batch.bytes": 9999 + number})
                text += bridge_table(cloud.port, **keys, **{"keep.alive.seconds": 10 + number})
                text += table("transform", copy | {"var.NUMBER": number})
            change(gateway, "reload", text)
            values.append(f'{{"n":{number}}}')
            sensor.publish("plant/1", values[-1].encode(), qos=1, packet_id=number)
            sensor.expect(PUBACK, number)
            if number == count // 5:
                early = usage()
        for topic in "ab":
            assert read_until(centre, topic, values[-1]) == values
        wait_until(lambda: cloud.first_copies() == [one.encode() for one in values], "the bridge")
        late = usage()
        print(f"after {count // 5}: {early}; after {count}: {late}")
        assert late["VmHWM"] * 1024 < 130_000_000
        for key, growth in [("RssAnon", 10_000), ("Threads", 8), ("files", 20)]:
            assert late[key] < early[key] + growth, key


def test_the_last_rule_can_be_deleted_from_an_export(tmp_path):
    with Broker(tmp_path, {"mqtt.rules": "a/# -> a"}) as gateway:
        text = gateway.cli("site", "export").stdout.replace('"a/# -> a",', "")
        assert [one["lines"] for one in apply(gateway, text)["changes"]] == [["- a/# -> a"]]


def test_companion_files_of_macos_and_emacs_are_no_configuration(tmp_path):
    parts = tmp_path / "etc/sluice/conf.d"
    parts.mkdir(parents=True)
    (parts / "._mirror.toml").write_bytes(b"\0\5\x16\7Mac OS X")
    (parts / ".#mirror.toml").symlink_to("root@gw1.123")
    run_sluice("site", "init", tmp_path / "plant", "--nodes", "gw1")
    run_sluice("site", "join", tmp_path / "plant/gw1.tar", "--root", tmp_path)


@pytest.mark.parametrize(
    "edit",
    [
        '{}rules = ["a/# -> a"]\n',
        '{}\n[mqtt]\nrules = ["a/# -> a"]\n',
        'mqtt.rules = ["a/# -> a"]\n{}',
    ],
)
def test_a_first_rule_can_be_added_in_or_beside_the_empty_table_of_an_export(tmp_path, edit):
    with Broker(tmp_path) as gateway:
        assert export(gateway).endswith("\n[mqtt]\n")
        apply(gateway, edit.format(export(gateway)))
        assert "a/# -> a" in export(gateway) and export(gateway).count("[mqtt]") == 1
