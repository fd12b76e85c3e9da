"""Names of other brokers: they are looked up, and where nobody answers nothing else waits for that."""

import json
import os
import socket
import subprocess

import pytest

from support.loop_disk import UNSHARE_MOUNTS
from support.mirror import status, wait_for, write_config
from support.mirror_tables import DESTINATION
from support.mosquitto import table
from support.producers import deliver

ADDRESS = "127.53.53.53"
# So long that nothing which waits for a lookup is done in time.
SETTINGS = f"nameserver {ADDRESS}\noptions timeout:30 attempts:5\n"
MIRRORS = 2


@pytest.fixture
def silent_server(tmp_path):
    """The socket that the questions go to, and what puts a command under its name server."""
    settings = tmp_path / "resolv.conf"
    settings.write_text(SETTINGS)
    mount = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
    prefix = [*UNSHARE_MOUNTS, "sh", "-c", mount, str(settings)]
    if subprocess.run([*prefix, "true"], capture_output=True).returncode != 0:
        pytest.skip("there can be no other /etc/resolv.conf here")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((ADDRESS, 53))
        server.settimeout(20)
        yield server, prefix


def wait_for_questions(server, *labels):
    """Waits until a name that begins with each of these labels was asked for."""
    missing = {label.encode() for label in labels}
    while missing:
        question = server.recv(512)
        missing.discard(question[13:13 + question[12]])


@pytest.mark.timed
def test_lookups_without_an_answer_keep_neither_records_nor_the_stop_waiting(
        start_broker, tmp_path, silent_server):
    server, prefix = silent_server
    mirrors = [
        {"name": f"hq{number}", "bootstrap": f"centre{number}.test:9092", "topics": ["events"]}
        | DESTINATION for number in range(MIRRORS)]
    lines = [line for mirror in mirrors for line in
             ["[[mirror]]", *(f"{key} = {json.dumps(value)}" for key, value in mirror.items())]]
    config = tmp_path / "sluice.toml"
    config.write_text(table("mqtt://plant.test:1883") + "\n".join(lines) + "\n")
    broker = start_broker.without_start(
        flags=["--config", str(config), "--shards", "1", "--memory", "130M"])
    broker.prefix = prefix
    broker.start()
    deliver(broker, "events", [b"for the centres"], {"message.timeout.ms": 15_000})
    wait_for_questions(server, "plant", *(f"centre{number}" for number in range(MIRRORS)))
    # A batch that begins a segment, which is a file to be made.
    deliver(broker, "local", [os.urandom(200_000)], {"message.timeout.ms": 15_000})
    broker.stop()  # It stops in time.


def test_a_centre_is_found_by_its_name(start_broker, tmp_path):
    centre = start_broker.without_start(data=tmp_path / "centre")
    name = f"localhost:{centre.kafka_port}"
    centre.flags = ["--shards", "1", "--advertise", name]
    centre.start()
    config = write_config(tmp_path, name)
    gateway = start_broker(flags=["--config", str(config), "--shards", "1"])
    deliver(gateway, "events", [b"for the centre"], {"message.timeout.ms": 15_000})
    wait_for(lambda: status(gateway)["records"] == 1)
