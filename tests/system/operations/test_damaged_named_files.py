"""A damaged file that the gateway has run with costs only what depends on it."""

import os
import shutil
import signal
import socket
import ssl
import subprocess

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.kafka import Connection, Record, batch
from support.mqtt_client import Client
from support.rebuilds import wait_until_whole
from support.secure import table
from support.transforms import is_stored, module, read, read_until

REFUSED = 2
PASSWORD = "password-1"


class Gateway(Broker):
    """Its configuration file is written once, so that damage to it stays."""

    def write_config(self):
        return self.config_file if self.config_file.exists() else super().write_config()


def warning(broker):
    checks = broker.admin_json("/status")["checks"]
    found = (one for one in checks if one["name"] == "configuration" and one["status"] != "ok")
    return " ".join(one["detail"] for one in found)


def flipped(content, text, mask=1):
    position = content.index(text)
    return content[:position] + bytes([content[position] ^ mask]) + content[position + 1 :]


def with_passwords(directory):
    file = directory / "passwords"
    for user in ("boiler", "pump"):
        run_sluice("mqtt", "password", file, user, "--iterations", "10", stdin=PASSWORD)
    return Gateway(directory, {"mqtt.password.file": str(file)}), file


def admitted(broker):
    def is_admitted(user):
        login = {"user": user, "password": PASSWORD} if user else {}
        client = Client(broker.mqtt_port, "client", **login)
        client.close()
        return client.code == 0

    return [user for user in ("boiler", "pump", "stranger", None) if is_admitted(user)]


@pytest.mark.default
def test_a_damaged_password_line_locks_out_only_its_user(tmp_path):
    gateway, file = with_passwords(tmp_path)
    intact = file.read_bytes()
    file.write_bytes(flipped(intact, b"$"))
    assert gateway.try_start() == REFUSED
    file.write_bytes(intact)
    with gateway:
        for content, users in [
            (flipped(intact, b"$"), ["pump"]),
            (flipped(intact, b"pump", 0x80), ["boiler"]),
            (bytes(len(intact)), []),
        ]:
            gateway.kill()
            file.write_bytes(content)
            gateway.start()
            assert admitted(gateway) == users
            assert "damaged or missing: mqtt.password.file" in warning(gateway)
        assert run_sluice("config", "check", gateway.config_file, check=False).returncode == REFUSED
        file.write_bytes(intact)
        assert admitted(gateway) == ["boiler", "pump"]
        assert not warning(gateway)
        gateway.kill()
        assert gateway.try_start("--mqtt-password-file", f"{file}.mistyped") == REFUSED
        file.unlink()
        gateway.start()
        assert admitted(gateway) == []


def test_a_damaged_configuration_file_is_replaced_and_an_edit_is_not(tmp_path):
    gateway, _ = with_passwords(tmp_path)
    with gateway:
        intact = gateway.config_file.read_bytes()
        for content in [
            flipped(intact, b"mqtt.password.file"),
            flipped(intact, b"data.dir"),
            intact[:-10],
            intact[:-80] + bytes(80),
        ]:
            gateway.kill()
            gateway.config_file.write_bytes(content)
            gateway.start()
            assert admitted(gateway) == ["boiler", "pump"]
            assert f"damaged or missing: {gateway.config_file}" in warning(gateway)
        gateway.kill()
        gateway.config_file.write_bytes(intact + b"memroy = 1\n")
        assert gateway.try_start() == REFUSED
        gateway.config_file.write_bytes(bytes(len(intact)))
        gateway.start("--data-dir", str(gateway.data_dir))
        gateway.kill()
        shutil.rmtree(gateway.data_dir)
        assert gateway.try_start("--data-dir", str(gateway.data_dir)) == REFUSED


def test_damage_that_leaves_a_valid_file_lets_nobody_in(tmp_path):
    gateway, _ = with_passwords(tmp_path)
    login = f'mqtt.password.file = "{gateway.settings.pop("mqtt.password.file")}"\n'
    gateway.tables = f"# Who may log in\n{login}"
    gateway.prefix = ["nohup"]
    with gateway:
        intact = gateway.config_file.read_bytes()
        for content in [intact.partition(b"log in")[0], intact.replace(b"log in\n", b"log in*")]:
            gateway.kill()
            gateway.config_file.write_bytes(content)
            gateway.start()
            assert admitted(gateway) == ["boiler", "pump"]
            assert f"damaged or missing: {gateway.config_file}" in warning(gateway)
        gateway.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "is damaged; restore or delete it" in gateway.log(), "the refusal")
        gateway.kill()
        gateway.config_file.write_bytes(intact.removesuffix(login.encode()))
        gateway.start()
        assert None in admitted(gateway)
        assert not warning(gateway)


def test_a_flipped_bit_is_no_edit_while_the_file_keeps_its_time(tmp_path):
    gateway, _ = with_passwords(tmp_path)
    keys = {"name": "private", "builtin": "redact", "on": "ingest", "input.topic": "people"}
    gateway.tables = table("transform", keys | {"var.FIELDS": "ssn"})
    with gateway:
        gateway.cli("topic", "create", "people")
        file = gateway.config_file
        intact, before = file.read_bytes(), file.stat()
        for count, text in enumerate([b'ssn"', b'passwords"', b'data"'], 1):
            gateway.kill()
            file.write_bytes(flipped(intact, text))
            os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
            # The working directory of the package's service.
            gateway.prefix = ["env", "--chdir", str(gateway.data_dir)]
            gateway.start()
            assert f"damaged or missing: {file}" in warning(gateway)
            gateway.cli("produce", "people", stdin='{"name":"ada","ssn":"078-05-1120"}\n')
            assert len(read(gateway, "people")) == count
        assert not is_stored(gateway, "078-05-1120")
        file.write_bytes(intact.replace(b"130M", b"131M"))
        gateway.start()
        assert not warning(gateway)


def with_layout_of_the_package(directory):
    """Returns the gateway, its `sluice.toml`, and the file in `conf.d` that has the login."""
    if subprocess.run(["unshare", "-m", "true"], check=False).returncode:
        pytest.skip("needs a mount namespace")
    gateway, _ = with_passwords(directory)
    main = directory / "etc/sluice/sluice.toml"
    included = main.parent / "conf.d/login.toml"
    included.parent.mkdir(parents=True)
    included.write_text(f'mqtt.password.file = "{gateway.settings.pop("mqtt.password.file")}"\n')
    shutil.copy(gateway.write_config(), main)
    gateway.data_dir.mkdir()
    gateway.has_config_file, gateway.settings = False, {}
    as_the_service = 'mount --bind "$0/etc" /etc && cd "$0/data" && exec "$@"'
    gateway.prefix = ["unshare", "-m", "sh", "-c", as_the_service, str(directory)]
    return gateway, main, included


def test_the_files_of_the_package_are_replaced_even_if_all_are_zeroed(tmp_path):
    gateway, main, included = with_layout_of_the_package(tmp_path)
    with gateway:
        for file in (included, main):
            gateway.kill()
            file.write_bytes(bytes(file.stat().st_size))
            gateway.start()
            assert admitted(gateway) == ["boiler", "pump"]
            assert file.name in warning(gateway)


def test_an_emptied_file_is_replaced_only_if_it_protected_something(tmp_path):
    gateway, _, login = with_layout_of_the_package(tmp_path)
    redaction, level = login.with_name("redaction.toml"), login.with_name("level.toml")
    keys = {"name": "private", "builtin": "redact", "on": "ingest", "input.topic": "people"}
    redaction.write_text(table("transform", keys | {"var.FIELDS": "ssn"}))
    level.write_text('log.level = "info"\n')
    with gateway:
        gateway.cli("topic", "create", "people")
        for file in (level, login, redaction):
            gateway.kill()
            intact = file.read_bytes()
            file.write_bytes(b"")
            gateway.start()
            assert admitted(gateway) == ["boiler", "pump"]
            assert (file.name in warning(gateway)) == (file != level)
            gateway.cli("produce", "people", stdin='{"name":"ada","ssn":"078-05-1120"}\n')
            file.write_bytes(intact)
        assert not is_stored(gateway, "078-05-1120")


def test_damage_does_not_undo_a_reload(tmp_path):
    gateway = Gateway(tmp_path)
    gateway.prefix = ["nohup"]
    keys = {"name": "private", "builtin": "redact", "on": "ingest", "input.topic": "people"}
    with gateway:
        gateway.cli("topic", "create", "people")
        added = table("transform", keys | {"var.FIELDS": "ssn"}).encode()
        text = gateway.config_file.read_bytes() + added
        gateway.config_file.write_bytes(text)
        gateway.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "reloaded passwords" in gateway.log(), "the reload")
        gateway.kill()
        gateway.config_file.write_bytes(text[: -len(added)] + bytes(len(added)))
        gateway.start()
        gateway.cli("produce", "people", stdin='{"name":"ada","ssn":"078-05-1120"}\n')
        assert len(read(gateway, "people")) == 1
        assert not is_stored(gateway, "078-05-1120")


@pytest.mark.parametrize("is_missing", [False, True])
@pytest.mark.parametrize("place", ["ingest", "topic", "mirror"])
def test_a_damaged_module_passes_no_record(tmp_path, place, is_missing):
    file, intact = tmp_path / "redact.wasm", module("redact").read_bytes()
    file.write_bytes(intact)
    (tmp_path / "centre").mkdir()
    centre = Broker(tmp_path / "centre")
    keys = {"name": "private", "file": file, "on": place, "input.topic": "people"}
    keys |= {"topic": {"output.topics": "clean"}, "mirror": {"mirror": "hq"}}.get(place, {})
    uplink = {"name": "hq", "bootstrap": centre.bootstrap, "target": "{topic}"}
    uplink["topics"] = ["other", "clean" if place == "topic" else "people"]
    gateway = Gateway(tmp_path, tables=table("mirror", uplink) + table("transform", keys))
    output, secret = uplink["topics"][1], '{"name":"ada","ssn":"078-05-1120"}\n'
    with centre, gateway:
        for topic in ("people", "clean", "other"):
            gateway.cli("topic", "create", topic)
            centre.cli("topic", "create", topic)
        gateway.kill()
        file.unlink() if is_missing else file.write_bytes(flipped(intact, b"asm"))
        gateway.start()
        assert "transform[private].file" in warning(gateway)
        with Connection(gateway.bootstrap) as kafka:
            records = batch([Record(None, secret.encode(), -1)])
            assert bool(kafka.try_produce("people", 0, records).error_code) == (place == "ingest")
        gateway.cli("produce", "other", stdin="21.5\n")
        read_until(centre, "other", "21.5")
        assert not read(centre, output)
        file.write_bytes(intact)
        if place == "ingest":
            gateway.cli("produce", "people", stdin=secret)
        wait_until(lambda: read(centre, output), "the redacted record")
        assert not is_stored(centre, "078-05-1120")


def test_a_damaged_list_among_several_admits_no_revoked_certificate(tmp_path):
    folders, port = [tmp_path / "first", tmp_path / "second"], free_port()
    for folder in folders:
        run_sluice("tls", "init", folder, "--client", "stolen", "--client", "pump")
        run_sluice("tls", "revoke", folder, "--client", "stolen")
    authorities, file = tmp_path / "authorities.pem", tmp_path / "lists.pem"
    authorities.write_bytes(b"".join((folder / "ca.pem").read_bytes() for folder in folders))
    first, second = ((folder / "ca.revoked.pem").read_bytes() for folder in folders)
    file.write_bytes(first + second)
    keys = {"name": "plant", "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
    keys |= {"authentication": "mtls", "tls.client.ca": authorities, "tls.client.crl": file}
    keys |= {"tls.certificate": folders[0] / "gateway.pem", "tls.key": folders[0] / "gateway.key"}

    def completes_handshake(user):
        context = ssl.create_default_context(cafile=authorities)
        # With TLS 1.3, a client would hear of the refusal only after its handshake.
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.load_cert_chain(*(folders[1] / f"clients/{user}.{end}" for end in ("pem", "key")))
        try:
            with socket.create_connection(("127.0.0.1", port), 60) as plain:
                context.wrap_socket(plain, server_hostname="localhost").close()
        except OSError:
            return False
        return True

    with Gateway(tmp_path, tables=table("listener", keys)) as gateway:
        assert completes_handshake("pump")
        assert not completes_handshake("stolen")
        for damaged in (flipped(second, b"BEGIN"), flipped(second, b"CRL"), bytes(len(second))):
            gateway.kill()
            file.write_bytes(first + damaged)
            gateway.start()
            assert not completes_handshake("stolen")


def test_a_member_without_its_secret_joins_once_that_is_back(make_cluster):
    cluster = make_cluster()
    node = cluster.nodes[2]
    cluster.create_topic("t")
    wait_until_whole(cluster)
    node.kill()
    intact = cluster.secret_file.read_bytes()
    cluster.secret_file.write_bytes(b"")
    node.start()
    assert "cluster.secret.file" in warning(node)
    cluster.produce("t", 0, batch([Record(None, b"21.5", -1)]))
    assert not node.admin_json("/cluster")["health"]["has_quorum"]
    cluster.secret_file.write_bytes(intact)
    wait_until_whole(cluster)


def test_a_member_without_its_certificate_votes_and_leads_only_if_it_must(make_cluster, tmp_path):
    cluster = make_cluster(start=False)
    node, tls = cluster.nodes[0], tmp_path / "tls"
    run_sluice("tls", "init", tls)
    keys = {"name": "plant", "listen": f"127.0.0.1:{free_port()}", "authentication": "none"}
    keys |= {"tls.certificate": tls / "gateway.pem", "tls.key": tls / "gateway.key"}
    node.tables += table("listener", keys)
    cluster.start()
    cluster.create_topic("t", replicas=[1, 2, 3])
    wait_until_whole(cluster)
    node.kill()
    (tls / "gateway.key").write_bytes(b"")
    node.start()
    wait_until_whole(cluster)
    cluster.nodes[2].kill()
    cluster.produce("t", 0, batch([Record(None, b"21.5", -1)]))
    wait_until(lambda: cluster.leader("t") is cluster.nodes[1], "the other node to lead")
    # A new partition is led by its first replica, unless that node avoids leaderships.
    cluster.start(cluster.nodes[2])
    cluster.create_topic("later", replicas=[1, 2, 3])
    wait_until(lambda: cluster.leader("later") is not node, "another node to lead")
