"""A Mosquitto with its default settings bridges into the gateway."""

import contextlib
import re
import shlex
import time

import pytest

from support import Broker, free_port, wait_until
from support.guide import ROOT
from support.mosquitto import Mosquitto
from support.mqtt_client import PUBACK, PUBREC, Client, publish_packet
from support.relay import Relay
from support.secure import table

STATE = "$SYS/broker/connection/shed/state"


@contextlib.contextmanager
def bridged(directory, port, *settings):
    head = ("max_queued_messages 1000", "connection gateway", f"address 127.0.0.1:{port}")
    mosquitto = Mosquitto(directory, *head, "remote_clientid shed", "restart_timeout 1", *settings)
    try:
        mosquitto.start()
        yield mosquitto
    finally:
        mosquitto.stop()


def publish_burst(client, numbers, retain=False):
    """Every fifth message has QoS 1, which Mosquitto also discards while its window is full."""
    levels = {number: 2 if number % 5 else 1 for number in numbers}
    packets = [
        publish_packet(f"plant/{number}", str(number), qos, number, retain=retain)
        for number, qos in levels.items()
    ]
    client.send(b"".join(packets))
    for _ in packets:
        assert client.receive()[0] in (PUBACK, PUBREC)


def receive_all(client, numbers):
    missing = set(numbers)
    with contextlib.suppress(TimeoutError):
        while missing:
            missing.discard(int(client.message(30)[1]))
    assert not missing


@pytest.mark.parametrize(
    "setting",
    [
        pytest.param("try_private true", marks=pytest.mark.default),
        "try_private false",
        "cleansession true",
        "bridge_protocol_version mqttv31",
        "bridge_protocol_version mqttv50",
    ],
)
def test_it_gets_all_of_a_burst_with_qos_2(tmp_path, setting):
    with Broker(tmp_path) as broker:
        meter = Client(broker.mqtt_port)
        publish_burst(meter, range(1, 100), retain=True)
        with bridged(tmp_path / "shed", broker.mqtt_port, "topic plant/# in 2", setting) as shed:
            reader = Client(shed.port)
            reader.subscribe(1, ("plant/#", 0))
            receive_all(reader, range(1, 100))
            publish_burst(meter, range(100, 200))
            receive_all(reader, range(100, 200))


def test_it_gets_all_when_the_link_breaks_with_a_full_window(tmp_path):
    with (
        Broker(tmp_path, {"num.partitions": 4}) as broker,
        contextlib.closing(Relay(f"127.0.0.1:{broker.mqtt_port}", delay=0.05)) as link,
        bridged(tmp_path / "shed", link.port, "topic plant/# in 2") as shed,
    ):
        meter = Client(broker.mqtt_port)
        reader = Client(shed.port)
        reader.subscribe(1, ("plant/#", 0))
        publish_burst(meter, range(1, 30), retain=True)
        receive_all(reader, range(1, 30))
        publish_burst(meter, range(30, 600))
        for count in range(1, 9):
            wait_until(lambda count=count: link.connections >= count, "the bridge to return")
            time.sleep(0.3 + 0.03 * count)
            link.cut()
            link.mend()
        receive_all(reader, range(30, 600))


@pytest.fixture
def secured(tmp_path):
    broker = Broker(tmp_path)
    broker.acl_port = free_port()
    keys = {"name": "plain", "protocol": "mqtt", "listen": f"127.0.0.1:{broker.acl_port}"}
    broker.tables += table("listener", keys | {"authentication": "sasl-or-anonymous"})
    with broker:
        yield broker


def run_from_guide(broker, ending):
    guide = (ROOT / "docs/features/mqtt-brokers/from-mosquitto.md").read_text()
    [command] = re.findall(rf"`sudo sluice (acl create [^`]*{re.escape(ending)})`", guide)
    broker.cli(*shlex.split(command))


@pytest.mark.parametrize("ending", ["'$#'", "/state'"])
def test_the_acls_of_the_guide_let_it_report_its_state(tmp_path, secured, ending):
    run_from_guide(secured, ending)
    watcher = Client(secured.mqtt_port)
    watcher.subscribe(1, (STATE, 0))
    with bridged(tmp_path / "shed", secured.acl_port, "topic shed/# out 1") as shed:
        assert watcher.message()[:2] == (STATE, b"1")
        shed.process.kill()
        assert watcher.message()[:2] == (STATE, b"0")


def test_allowing_everything_includes_dollar_topics_but_no_forged_statistics(secured):
    run_from_guide(secured, "'$#'")
    watcher = Client(secured.acl_port)
    filters = ("$aws/#", "$share/g/$iothub/+", "$SYS/broker/version")
    assert watcher.subscribe(1, *[(text, 0) for text in filters]) == [0, 0, 0]
    assert watcher.message()[1].startswith(b"sluice")
    forger = Client(secured.acl_port, "device", will=("$SYS/broker/version", "forged", 1, True))
    assert forger.code == 0
    device = Client(secured.acl_port, "device")
    device.publish("$SYS/broker/version", "forged")
    for topic in ("$aws/things/a", "$iothub/twin"):
        device.publish(topic, "1")
        assert watcher.message()[0] == topic
