"""doctor, status, config show, config check and support-bundle."""

import json
import os
import secrets
import shutil
import socket
import subprocess
import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, binary, environment, free_port, run_sluice, wait_until
from support.loop_disk import UNSHARE_MOUNTS
from support.mirror_tables import completed
from support.mqtt_client import Client
from support.sasl_proxy import SaslProxy

pytestmark = pytest.mark.default

NOBODY = 65534


def report(command, broker, *flags):
    """The exit code of doctor or status, and its checks by name."""
    result = run_sluice(command, "-c", broker.config_file, "--output", "json", *flags, check=False)
    return result.returncode, {one["name"]: one for one in json.loads(result.stdout)["checks"]}


def secret(path, text):
    path.touch(0o600)
    path.write_text(text)
    return path


def plain_mirror(bootstrap, more=""):
    return completed(f'[[mirror]]\nname = "hq"\nbootstrap = "{bootstrap}"\nlinger.ms = 0\n{more}')


def with_private_etc(etc, *arguments, stdin=""):
    """Runs sluice in a mount namespace whose /etc is the directory `etc`."""
    script = 'mount --bind "$0" /etc && exec "$@"'
    command = [*UNSHARE_MOUNTS, "sh", "-c", script, etc, binary(), *arguments]
    return subprocess.run(command, input=stdin, env=environment(), capture_output=True, text=True)


def test_doctor_examines_the_file_flags_and_directory_of_the_running_broker(tmp_path):
    def examine():
        result = broker.cli("doctor", "--output", "json", check=False)
        return [(one["name"], one["detail"]) for one in json.loads(result.stdout)["checks"]]

    broker = Broker(tmp_path, tables=plain_mirror(f"127.0.0.1:{free_port()}"))
    broker.prefix = ["env", "--chdir", str(tmp_path)]
    broker.start("--data-dir", "relative")
    try:
        checks = dict(examine())
        assert checks["configuration"] == str(broker.config_file)
        assert checks["data directory"] == "relative"
        assert "refused" in checks["mirror hq"]
        broker.settings["num.partitions"] = 5
        broker.write_config()
        changed = "the files have changed since the broker started: num.partitions"
        assert ("configuration", changed) in examine()
        if os.geteuid() == 0:
            os.chown(broker.config_file, NOBODY, NOBODY)
            checks = dict(examine())
            assert "mirror hq" not in checks
            assert f"runs with {broker.config_file}" in checks["configuration"]
    finally:
        broker.kill()


def test_doctor_changes_nothing_and_works_with_the_broker_stopped_or_running(tmp_path):
    broker = Broker(tmp_path)
    broker.write_config()
    _, checks = report("doctor", broker)
    assert list(tmp_path.iterdir()) == [broker.config_file]
    assert {"kernel", "io_uring", "memory cgroup", "clock", "file system", "flush time"} <= {
        *checks
    }
    assert checks["broker"]["status"] == "warning"
    assert checks["kafka.listen"]["detail"] == f"{broker.bootstrap} is free"
    with broker:
        _, checks = report("doctor", broker)
        names = ("broker", "kafka.listen", "mqtt.listen", "data directory", "permissions")
        assert [checks[name]["status"] for name in names] == ["ok"] * len(names), checks
        text = run_sluice("doctor", "-c", broker.config_file, check=False).stdout
        assert len(text.splitlines()) == len(checks)


def test_doctor_names_the_program_on_a_port_and_a_foreign_directory(tmp_path):
    broker = Broker(tmp_path)
    broker.write_config()
    broker.data_dir.mkdir()
    (broker.data_dir / "holiday.jpg").touch()
    with socket.create_server(("127.0.0.1", broker.mqtt_port)):
        code, checks = report("doctor", broker)
    assert code == 1
    assert checks["mqtt.listen"]["status"] == checks["data directory"]["status"] == "failed"
    assert checks["mqtt.listen"]["detail"].endswith(Path("/proc/self/comm").read_text().strip())
    assert "holiday.jpg" in checks["data directory"]["detail"]


def test_doctor_checks_the_machine_even_if_the_configuration_is_invalid(tmp_path):
    broker = Broker(tmp_path, {"memroy": "130M"})
    broker.write_config()
    code, checks = report("doctor", broker)
    assert code == 2
    assert "memroy" in checks["configuration"]["detail"]
    assert "kernel" in checks


def test_doctor_ready_needs_a_serving_broker_but_no_uplink(tmp_path):
    broker = Broker(tmp_path, tables=plain_mirror(f"127.0.0.1:{free_port()}"))
    broker.write_config()
    assert report("doctor", broker, "--ready")[0] == 1
    command = [binary(), "doctor", "-c", broker.config_file, "--ready", "--wait", "2m"]
    with subprocess.Popen(command, env=environment()) as waiting, broker:
        assert waiting.wait() == 0
        code, checks = report("doctor", broker, "--ready")
        assert (code, [*checks]) == (0, ["broker", "kafka"])
        code, checks = report("doctor", broker)
        assert (code, checks["mirror hq"]["status"]) == (1, "failed")
        assert "cannot reach" in checks["mirror hq"]["detail"]


def test_doctor_uses_the_tls_and_sasl_settings_of_a_mirror_and_writes_nothing(tmp_path):
    with (
        SaslProxy(tmp_path / "proxy", "current") as proxy,
        Broker(tmp_path / "centre", {"kafka.advertise": proxy.address}) as centre,
    ):
        proxy.broker_port = centre.kafka_port

        def check(authority, password):
            file = secret(tmp_path / "password", password)
            tables = proxy.mirror_table(proxy.directory / authority, file)
            gateway = Broker(tmp_path / "gateway", tables=tables)
            gateway.write_config()
            return report("doctor", gateway)[1]["mirror hq"]

        assert "ssl.ca.location" in check("other.pem", "current")["advice"]
        assert "sasl.password.file" in check("authority.pem", "expired")["advice"]
        good = check("authority.pem", "current")
        assert good["status"] == "ok" and "and create 1 (checked with " in good["detail"]
        assert not list(centre.data_dir.glob("logs/readings*"))


def test_doctor_checks_the_targets_of_stored_topics_and_the_advertised_address(tmp_path):
    gateway = Broker(tmp_path / "gateway")
    with gateway:
        gateway.cli("produce", "boiler-1", stdin="21.5\n")
        gateway.stop()
    with Broker(tmp_path / "centre") as centre:
        keys = 'target = "north.{topic}"\ncreate.topics = false\n'
        gateway.tables = plain_mirror(centre.bootstrap, keys)
        gateway.write_config()

        def detail():
            return report("doctor", gateway)[1]["mirror hq"]["detail"]

        assert detail().startswith("topic north.boiler-1: does not exist (checked with ")
        centre.cli("topic", "create", "north.boiler-1")
        assert "may write to 1 topic" in detail()
        centre.stop()
        centre.start("--advertise", f"127.0.0.1:{free_port()}")
        assert "advertises broker 1: cannot reach" in detail()


def test_status_fits_a_screen_and_its_exit_code_follows_the_mirror(tmp_path):
    centre = Broker(tmp_path / "centre")
    with Broker(tmp_path / "gateway", tables=plain_mirror(centre.bootstrap)) as gateway:
        gateway.cli("produce", "readings", stdin="1\n2\n")
        wait_until(lambda: "lag 2 records" in gateway.status_text(), "the lag")
        wait_until(lambda: report("status", gateway)[0] == 1, "the link to fail")
        lines = gateway.cli("status", check=False).stdout.splitlines()
        assert max(map(len, lines)) <= 100
        assert gateway.bootstrap in "".join(lines)
        with centre:
            wait_until(
                lambda: report("status", gateway)[1]["mirror hq"]["status"] == "ok", "a link"
            )
    code, checks = report("status", gateway)
    assert (code, [*checks]) == (1, ["broker"])


def test_status_warns_of_a_disk_that_fills(tmp_path, loop_disk):
    broker = Broker(tmp_path / "broker", {"data.dir": str(loop_disk(256).mount)})

    def warning():
        broker.cli("produce", "readings", stdin=secrets.token_hex(20_000) + "\n")
        return report("status", broker)[1].get("disk")

    try:
        broker.start(variables={"SLUICE_TEST_TIMEOUT_DIVISOR": "10"})
        assert "the disk will be full in" in wait_until(warning, "the warning")["detail"]
    finally:
        broker.kill()


def test_status_says_that_all_is_well(tmp_path, loop_disk):
    # A disk of its own, because the test's directory may be on tmpfs or nearly full.
    with Broker(tmp_path / "broker", {"data.dir": str(loop_disk(256).mount)}) as broker:
        assert broker.cli("status").stdout.startswith("All is well. Sluice ")
        _, checks = report("doctor", broker)
        names = ("file system", "free space")
        assert [checks[name]["status"] for name in names] == ["ok", "ok"], checks
        assert checks["flush time"]["detail"].startswith("median ")


def test_metrics_give_the_version_and_the_start_time(tmp_path):
    before = time.time()
    with Broker(tmp_path) as broker:
        metrics = broker.metrics()
    version = run_sluice("version").stdout.split()[1]
    assert metrics.total("sluice_build_info", version=version) == 1
    assert int(before) <= metrics.total("sluice_start_time_seconds") <= time.time()


def test_config_show_gives_the_values_of_the_running_broker_and_their_origins(tmp_path):
    broker = Broker(tmp_path, {"num.partitions": 3}, plain_mirror(f"127.0.0.1:{free_port()}"))

    def show(*flags):
        result = run_sluice("config", "show", "-c", broker.config_file, "--output", "json", *flags)
        shown = json.loads(result.stdout)
        return shown["source"], {one["key"]: one for one in shown["settings"]}

    try:
        broker.start("--log-level", "warn", variables={"SLUICE_NODE_ID": "7"})
        broker.settings["num.partitions"] = 4
        broker.write_config()
        source, settings = show()
        text = broker.cli("config", "show", "--changed").stdout
        assert show("--offline")[1]["num.partitions"]["value"] == "4"
    finally:
        broker.kill()
    assert (source, settings["num.partitions"]["value"]) == ("broker", "3")
    assert settings["num.partitions"]["origin"] == f"file {broker.config_file} line 9"
    assert settings["mirror[hq].linger.ms"]["origin"] == f"file {broker.config_file} line 15"
    assert settings["log.level"]["origin"] == "flag --log-level"
    assert settings["node.id"]["origin"] == "variable SLUICE_NODE_ID"
    advertised = [settings["kafka.advertise"][name] for name in ("value", "origin", "effective")]
    assert advertised == ["auto", "default", broker.bootstrap]
    assert "node.id" in text
    assert "kafka.advertise" not in text
    assert show()[0] == "files"


def test_config_check_without_a_file_reads_what_start_reads(tmp_path):
    (tmp_path / "sluice/conf.d").mkdir(parents=True)
    (tmp_path / "sluice/sluice.toml").write_text('memory = "130M"\n')
    part = tmp_path / "sluice/conf.d/site.toml"
    part.write_text("shards = 2\n")
    good = with_private_etc(tmp_path, "config", "check")
    assert good.stdout == "/etc/sluice/sluice.toml: ok\n/etc/sluice/conf.d/site.toml: ok\n"
    part.write_text("shards = 9\n")
    check = with_private_etc(tmp_path, "config", "check")
    assert check.returncode == 2
    assert "shards in file /etc/sluice/conf.d/site.toml line 1" in check.stderr
    alone = with_private_etc(tmp_path, "config", "check", "/etc/sluice/sluice.toml")
    assert alone.returncode == 0
    assert "conf.d" in alone.stderr


def test_a_password_file_made_by_root_is_checked_for_the_service_user(tmp_path):
    etc = tmp_path / "etc"
    (etc / "sluice").mkdir(parents=True)
    (etc / "passwd").write_text("sluice:x:990:991::/:/usr/sbin/nologin\n")
    (etc / "group").write_text("sluice:x:991:\n")
    name, file = "/etc/sluice/mqtt.passwords", etc / "sluice/mqtt.passwords"
    (etc / "sluice/sluice.toml").write_text(f'mqtt.password.file = "{name}"\n')
    assert with_private_etc(etc, "mqtt", "password", name, "boiler", stdin="x").returncode == 0
    assert (file.stat().st_gid, file.stat().st_mode & 0o777) == (991, 0o640)
    assert with_private_etc(etc, "config", "check").returncode == 0
    file.chmod(0o600)
    check = with_private_etc(etc, "config", "check")
    assert check.returncode == 2
    assert f"user sluice cannot read {name}; run chgrp sluice" in check.stderr


def test_doctor_judges_permissions_for_the_owner_of_the_data_directory(tmp_path):
    broker = Broker(tmp_path)
    broker.write_config().chmod(0o600)
    broker.data_dir.mkdir()
    os.chown(broker.data_dir, NOBODY, NOBODY)
    code, checks = report("doctor", broker)
    assert (code, checks["permissions"]["status"]) == (1, "failed")
    assert str(broker.config_file) in checks["permissions"]["detail"]


def bundle(broker, directory, log):
    """The files of a support bundle, made with a journalctl that prints `log`."""
    directory.mkdir()
    (directory / "log").write_text(log)
    (directory / "journalctl").write_text(f"#!/bin/sh\n{shutil.which('cat')} {directory}/log\n")
    (directory / "journalctl").chmod(0o755)
    file = directory / "bundle.tar.gz"
    variables = broker.client_variables() | {"PATH": str(directory), "TOKEN": "CANARY-variable"}
    run_sluice("support-bundle", file, "-c", broker.config_file, variables=variables)
    assert file.stat().st_mode & 0o077 == 0
    with tarfile.open(file) as archive:
        return {Path(one.name).name: archive.extractfile(one).read().decode() for one in archive}


def test_a_support_bundle_holds_no_secret_and_no_record(tmp_path):
    users = tmp_path / "users"
    run_sluice("mqtt", "password", users, "CANARY-user", "--iterations", 1, stdin="CANARY-mqtt")
    password = secret(tmp_path / "password", "CANARY-sasl")
    with SaslProxy(tmp_path / "proxy", "another") as proxy:
        key = proxy.directory / "centre.key"
        tables = proxy.mirror_table(proxy.directory / "authority.pem", password)
        tables += f'ssl.certificate.location = "{key.with_suffix(".pem")}"\n'
        tables += f'ssl.key.location = "{key}"\n# CANARY-comment\n'
        settings = {"mqtt.password.file": str(users), "log.level": "trace"}
        with (
            Broker(tmp_path / "centre") as centre,
            Broker(tmp_path / "gateway", settings, tables) as broker,
        ):
            proxy.broker_port = centre.kafka_port
            broker.cli("produce", "readings", stdin="CANARY-record\n")
            client = Client(broker.mqtt_port, "boiler", user="CANARY-user", password="CANARY-mqtt")
            client.publish("boiler", b"CANARY-payload", retain=True)
            client.ping()
            login = {"user": "CANARY-user", "password": "CANARY-mqtt"}
            Client(broker.mqtt_port, "pump", **login).close()
            wait_until(lambda: broker.admin_json("/mqtt")["offline"]["clients"], "a departure")
            running = bundle(broker, tmp_path / "first", broker.log() + "denied: CANARY-sasl\n")
            client.close()
    assert {"doctor.json", "status.json", "config.json", "metrics.txt", "mqtt.json"} <= {*running}
    assert "sluice.meta" in running["files.txt"]
    assert str(password) in running["config.json"]
    assert "denied: [redacted]" in running["log.txt"]

    broker.tables += 'batch.bytes = "CANARY-misplaced"\n'
    assert broker.try_start() == 2
    assert "CANARY-misplaced" in broker.log()
    broken = bundle(broker, tmp_path / "second", broker.log() + "denied: CANARY-sasl\n")
    assert "the configuration is invalid" in broken["doctor.json"]

    broker.tables = tables.replace(str(password), "CANARY-instead-of-a-file")
    with broker:
        mistyped = bundle(broker, tmp_path / "third", "cannot read CANARY-instead-of-a-file\n")
    assert "cannot read [redacted]" in mistyped["log.txt"]

    canaries = ["CANARY", key.read_text().splitlines()[1], users.read_text().strip()[-30:]]
    for name, text in [*running.items(), *broken.items(), *mistyped.items()]:
        assert [canary for canary in canaries if canary in text] == [], name


def test_the_demo_says_that_it_cannot_start_a_broker(tmp_path):
    # Started through a descriptor whose file is deleted, the program cannot find itself again.
    copy = shutil.copy(binary(), tmp_path / "sluice")
    with open(copy, "rb") as program:
        os.unlink(copy)
        command = [f"/proc/self/fd/{program.fileno()}", "demo", "--seconds", "3"]
        result = subprocess.run(
            command, pass_fds=[program.fileno()], capture_output=True, text=True
        )
    assert result.returncode == 1
    assert "cannot run" in result.stderr
    assert "standard output" not in result.stderr
