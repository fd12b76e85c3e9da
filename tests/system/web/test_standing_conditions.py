"""A condition warns while it stands, also after a restart, and what needs no action does not."""

import contextlib
import json
import socket

import pytest

from support import Broker, free_port, wait_until
from support.mirror_tables import completed
from support.mqtt_client import Client
from support.site_settings import reload, reloadable


def mirror(bootstrap, keys):
    return completed(f'[[mirror]]\nname = "hq"\nbootstrap = "{bootstrap}"\nlinger.ms = 0\n{keys}\n')


def warning(broker, name):
    checks = broker.admin_json("/status")["checks"]
    found = (one for one in checks if one["name"] == name and one["status"] != "ok")
    return "; ".join(one["detail"] for one in found)


def restart(broker):
    broker.stop()
    broker.start()


@pytest.mark.default
def test_a_configuration_that_the_next_start_would_refuse(tmp_path):
    tables = mirror(f"127.0.0.1:{free_port()}", "")
    with Broker(tmp_path, tables=tables) as broker, socket.create_server(("127.0.0.1", 0)) as taken:
        file = tmp_path / broker.admin_json("/config")["config_file"]
        good = file.read_text()
        listener = '[[listener]]\nname = "x"\nauthentication = "none"\n'
        for added, named in [
            ("lingr.ms = 1", "lingr.ms"),
            ('sasl.password.file = "$hunter2"', "sasl.password.file"),
            ("hunter2 hunter2", "line"),
            (f'{listener}listen = "127.0.0.1:{taken.getsockname()[1]}"', "listener[x]"),
        ]:
            file.write_text(f"{good}\n{added}\n")
            assert named in warning(broker, "configuration")
            assert "hunter2" not in warning(broker, "configuration")
        file.write_text(f'{good}\ncompression = "none"\n')
        assert not warning(broker, "configuration")


@pytest.mark.default
def test_other_machines_get_only_the_position_of_a_faulty_line(tmp_path):
    good = mirror(f"127.0.0.1:{free_port()}", "")
    # The directory's name has the words and signs that follow a position in a message.
    with reloadable(Broker(tmp_path / "assembly line east; hall", tables=good)) as broker:
        broker.tables = f'{good}batch.bytes = "hunter2"\n'
        in_own_log = reload(broker)
        line = broker.config_file.read_text().splitlines().index('batch.bytes = "hunter2"') + 1
        position = f"mirror.batch.bytes in file {broker.config_file} line {line}"
        assert f'reason="{position}: expected' in in_own_log and "hunter2" in in_own_log
        kept = broker.admin_json("/log")
        assert kept["lines"][-1]["text"].endswith(f'reason="{position} [redacted]"')
        assert position in warning(broker, "configuration")
        assert "hunter2" not in json.dumps([kept, broker.admin_json("/status")])


@pytest.mark.default
def test_a_password_in_place_of_its_path_is_not_shown(tmp_path):
    keys = 'security.protocol = "SASL_PLAINTEXT"\nsasl.mechanism = "SCRAM-SHA-256"\n'
    keys += 'sasl.username = "u"\nsasl.password.file = "hunter2/x"'
    with Broker(tmp_path, tables=mirror(f"127.0.0.1:{free_port()}", keys)) as broker:
        broker.cli("produce", "t", stdin="x\n")
        wait_until(lambda: "sasl.password.file" in warning(broker, "mirror hq"), "the fault")
        for path in ("/status", "/mirrors", "/config"):
            assert "hunter2" not in json.dumps(broker.admin_json(path))


@pytest.mark.default
def test_a_mirror_that_matches_no_topic(tmp_path):
    tables = mirror(f"127.0.0.1:{free_port()}", 'topics = ["plant"]')
    with Broker(tmp_path, tables=tables) as broker:
        assert not warning(broker, "topics hq")
        broker.cli("topic", "create", "readings")
        restart(broker)
        assert "no topic matches plant" in warning(broker, "topics hq")
        broker.cli("topic", "create", "plant")
        assert not warning(broker, "topics hq")


def test_devices_that_share_a_client_id(tmp_path):
    with Broker(tmp_path, {"shards": 2}) as broker, contextlib.ExitStack() as stack:
        for number in range(12):
            assert number > 5 or not warning(broker, "client ids")
            stack.callback(Client(broker.mqtt_port, "twin").close)
        assert "client id twin" in warning(broker, "client ids")


def test_dead_letters_warn_until_they_are_retried_and_not_again(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "t", "-c", "max.message.bytes=1000")
        tables = mirror(centre.bootstrap, 'compression = "none"\ntarget = "{topic}"')
        with Broker(tmp_path / "gateway", tables=tables) as broker:
            broker.cli("produce", "t", stdin="x" * 5000 + "\n")
            wait_until(lambda: "t.dead-letter" in warning(broker, "dead letters"), "the warning")
            assert not warning(broker, "losses")
            restart(broker)
            assert "t.dead-letter" in warning(broker, "dead letters")
            centre.cli("topic", "alter", "t", "-c", "max.message.bytes=100000")
            broker.cli("mirror", "retry", "hq")
            restart(broker)
            assert not warning(broker, "dead letters")
