"""Bundles, a gateway's own files and `sluice site apply`, one after the other."""

import os
import subprocess
import tomllib

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.cluster import Cluster
from support.command import binary
from support.old_releases import RELEASE_0_3_0, old_binary
from support.producers import produce
from support.secure import PASSWORD, Site, secret_file, table
from support.site_settings import apply, export, origins, reload, reloadable
from support.transforms import read_until

RULES = 'mqtt.rules = "plant/# -> readings"\n'


def mirror(bootstrap="127.0.0.1:1", **keys):
    return table("mirror", {"name": "hq", "bootstrap": bootstrap, "linger.ms": 5} | keys)


def listener(protocol, port, **keys):
    address = {"name": "own", "protocol": protocol, "listen": f"127.0.0.1:{port}"}
    return table("listener", address | {"authentication": "sasl"} | keys)


def test_a_new_login_in_the_files_joins_applied_settings_and_outlasts_a_rollback(tmp_path):
    def install(user):
        password = f"{PASSWORD} of {user}"
        centre.add_user(user, password)
        centre.allow(user, "all", "--topic", "*")
        keys = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256"}
        keys["sasl.password.file"] = secret_file(tmp_path / "password", password)
        gateway.tables = mirror(centre.address("scram"), **keys, **{"sasl.username": user})

    def assert_arrives(value):
        produce(gateway, "a", [value])
        read_until(centre, "a", value)
        assert "applied settings" not in gateway.status_text()

    gateway = reloadable(Broker(tmp_path / "gateway"))
    with Site(tmp_path / "centre") as centre:
        install("first")
        with gateway:
            gateway.cli("topic", "create", "a")
            apply(gateway, RULES + export(gateway))
            gateway.kill()
            install("second")
            centre.cli("user", "delete", "first")
            gateway.start()
            assert_arrives("1")
            assert origins(gateway)["mirror[hq].sasl.username"].startswith("file ")
            apply(gateway, export(gateway).replace("readings", "later"))
            install("third")
            assert reload(gateway) is None
            centre.cli("user", "delete", "second")
            assert_arrives("2")
            gateway.cli("site", "rollback")
            assert "-> readings" in export(gateway) and '"third"' in export(gateway)
            assert_arrives("3")


@pytest.mark.default
def test_an_edit_takes_effect_or_is_named(tmp_path):
    with reloadable(Broker(tmp_path, tables=mirror(topics=["a"]))) as gateway:
        apply(gateway, mirror(topics=["b"]))
        gateway.tables = RULES + mirror(topics=["a"], compression="lz4")
        assert reload(gateway) is None
        edited = export(gateway)
        assert all(text in edited for text in ['["b"]', "lz4", "-> readings"])
        gateway.tables = RULES + mirror(topics=["c"], compression="lz4")
        assert "in force for topics of mirror hq" in reload(gateway)
        assert export(gateway) == edited
        gateway.tables = mirror(topics=["a"])
        assert reload(gateway) is None
        assert "lz4" not in export(gateway) and "applied settings" not in gateway.status_text()


def test_edits_that_do_not_fit_are_refused_and_stop_no_start(tmp_path):
    keys = {"name": "t", "builtin": "keep", "var.FIELDS": "x", "input.topic": "a"}
    with reloadable(Broker(tmp_path, tables=mirror())) as gateway:
        apply(gateway, RULES)
        before = export(gateway)
        gateway.tables += table("transform", keys | {"on": "mirror", "mirror": "hq"})
        assert "do not fit the applied settings" in reload(gateway)
        gateway.stop()
        gateway.start()
        assert export(gateway) == before
        assert "applied settings are in force" in gateway.status_text()


def test_settings_that_release_0_3_0_applied_take_later_edits(tmp_path):
    gateway = reloadable(Broker(tmp_path, tables=mirror()))
    gateway.program = old_binary(RELEASE_0_3_0)
    with gateway:
        apply(gateway, RULES + mirror())
        gateway.stop()
        gateway.program = None
        gateway.start()
        gateway.tables = mirror("127.0.0.1:2")
        wait_until(lambda: reload(gateway) is None, "the edit to be taken")
        assert "127.0.0.1:2" in export(gateway) and "-> readings" in export(gateway)


def test_a_replaced_gateway_takes_the_edits_and_its_missing_listener_is_named(tmp_path):
    site = Cluster(tmp_path)
    for node in site.nodes:
        reloadable(node).tables = mirror() + listener("mqtt", free_port())
    first, _, replaced = site.nodes
    with site:
        apply(first, RULES + mirror())
        for node in site.nodes:
            node.tables = node.tables.replace('127.0.0.1:1"', '127.0.0.1:2"')
            assert reload(node) is None
        assert "lacks a listener" not in first.status_text()
        replaced.kill()
        site.wipe(replaced)
        replaced.tables = mirror("127.0.0.1:2")
        site.start(replaced)
        wait_until(lambda: export(replaced) == export(first), "the same settings")
        assert "127.0.0.1:2" in export(replaced)
        warning = "lacks a listener that node 1 has: mqtt without TLS, authentication sasl"
        for node in (first, replaced):
            wait_until(lambda node=node: warning in node.status_text(), "the warning")
        replaced.stop()
        replaced.tables += listener("mqtt", free_port())
        site.start(replaced)
        wait_until(lambda: "lacks a listener" not in first.status_text(), "its end")


@pytest.fixture
def own_files(tmp_path):
    """The `conf.d` of a system at `root`, beside the site's directory `plant-7`."""
    (tmp_path / "root/etc/sluice/conf.d").mkdir(parents=True)
    (tmp_path / "plant-7").mkdir()
    (tmp_path / "plant-7/settings.toml").write_text('storage.bytes.max = "8G"\n')
    run_sluice("site", "init", tmp_path / "plant-7", "--nodes", "gw1,gw2,gw3")
    return tmp_path / "root/etc/sluice/conf.d"


@pytest.mark.parametrize(
    ("own", "installed"),
    [
        (listener("mqtt", 8883), ["kafka-tls"]),
        (listener("kafka", 9093, name="kafka-tls"), ["mqtt-tls"]),
        (listener("mqtt", 18883), ["kafka-tls", "mqtt-tls"]),
        (listener("kafka", 9093), None),
        (listener("http", 8883), None),
    ],
)
def test_join_keeps_a_listener_that_serves_the_same_clients(tmp_path, own_files, own, installed):
    text = 'storage.bytes.max = "4G"\n' + own.replace("127.0.0.1", "0.0.0.0")
    (own_files / "own.toml").write_text(text)
    bundle, root = tmp_path / "plant-7/gw1.tar", tmp_path / "root"
    joined = run_sluice("site", "join", bundle, "--root", root, check=False)
    if installed is None:
        assert joined.returncode == 2 and "already used" in joined.stderr
        return
    assert joined.returncode == 0, joined.stderr
    listeners = tomllib.loads((own_files / "10-site.toml").read_text())["listener"]
    assert [table["name"] for table in listeners] == installed
    assert ("keeps this machine's listener" in joined.stderr) == (len(installed) == 1)
    assert "storage.bytes.max of the bundle has no effect" in joined.stderr


def test_join_fails_if_applied_settings_override_the_files(tmp_path, own_files):
    """The command has its own /etc and /run, and a systemctl that only says that it serves."""
    (tmp_path / "systemctl").write_text("#!/bin/sh\necho Serving\n")
    (tmp_path / "systemctl").chmod(0o755)
    script = (
        "mount -t tmpfs none /run && mkdir -p /run/systemd/system && "
        'mount --bind root/etc /etc && exec "$0" site join plant-7/gw1.tar --force'
    )

    def join():
        command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, binary()]
        variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        return subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)

    with reloadable(Broker(tmp_path / "gateway", tables=mirror(topics=["a"]))) as gateway:
        keys = f'admin.listen = "{gateway.admin_address}"\ndata.dir = "{tmp_path}/data"\n'
        (own_files / "own.toml").write_text(keys)
        apply(gateway, mirror(topics=["b"]))
        assert join().returncode == 0
        gateway.stop()
        gateway.tables = mirror(topics=["c"])
        gateway.start()
        refused = join()
        assert refused.returncode == 1 and "for topics of mirror hq" in refused.stderr
