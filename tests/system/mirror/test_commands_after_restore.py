"""A restored or replaced gateway does not publish the commands that its site has had."""

import re
import shutil
import time

import pytest
from confluent_kafka import Producer

from support import Broker, wait_until
from support.device_commands import (
    GROUP,
    RULE,
    TOPIC,
    back_up,
    commands_until,
    held_count,
    mirror_table,
    restore,
    send,
    wait_for_position,
    wait_until_copied,
)
from support.mirror import KafkaCentre, create_topic
from support.producers import publish
from support.relay import Relay
from support.rules import findings, session
from support.secure import PASSWORD, Site, secret_file
from support.transforms import deploy_builtin

SETTINGS = {"mqtt.publish.rules": RULE}


@pytest.fixture
def centre(request, tmp_path):
    is_kafka = getattr(request, "param", None) == "kafka"
    broker = KafkaCentre(tmp_path) if is_kafka else Broker(tmp_path / "centre")
    broker.start()
    try:
        create_topic(broker, TOPIC, {}, 1)
        yield broker
    finally:
        broker.kill()


def table_with_login(centre, directory):
    login = {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": centre.authority,
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "plant",
        "sasl.password.file": secret_file(directory / "password", PASSWORD),
    }
    return mirror_table(centre.address("sasl"), **login)


@pytest.fixture
def restricted(tmp_path):
    """A centre and a gateway that has no right to any group there."""
    with Site(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TOPIC)
        centre.add_user("plant")
        centre.allow("plant", "read", "--topic", TOPIC)
        centre.allow("plant", "create,write,read", "--topic", "plant.", "--prefixed")
        tables = table_with_login(centre, tmp_path)
        with Broker(tmp_path / "gateway", SETTINGS, tables) as gateway:
            yield centre, gateway


def run_past_a_backup(centre, gateway):
    """The valve gets one command before a backup, and two that were sent during it."""
    valve = session(gateway, "valve", "cmd/valve")
    send(centre, "test")
    commands_until(valve, "test")
    gateway.stop()
    backup = back_up(gateway)
    send(centre, "open", "purge")
    gateway.start()
    assert commands_until(session(gateway, "valve"), "purge") == ["open", "purge"]
    return backup


@pytest.mark.parametrize(
    ("centre", "is_image"),
    [pytest.param("sluice", True, marks=pytest.mark.default), ("sluice", False), ("kafka", True)],
    indirect=["centre"],
)
def test_a_restored_gateway_publishes_only_what_the_old_one_never_had(tmp_path, centre, is_image):
    with Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway:
        backup = run_past_a_backup(centre, gateway)
        wait_for_position(centre, 3)
        gateway.kill()
        send(centre, "close")
        restore(gateway, backup, is_image)
        gateway.start()
        assert commands_until(session(gateway, "valve"), "close") == ["close"]
        wait_until_copied(gateway, 4)
        assert held_count(gateway) == 0
        gateway.kill()
        gateway.start()
        send(centre, "last")
        assert "open" not in commands_until(session(gateway, "valve"), "last")


def test_the_output_of_a_transform_repeats_no_command(tmp_path, centre):
    settings = {"mqtt.publish.rules": "short -> cmd/{key}"}
    with Broker(tmp_path / "gateway", settings, mirror_table(centre.bootstrap)) as gateway:
        wait_until(lambda: TOPIC in gateway.cli("topic", "list").stdout, "the local topic")
        deploy_builtin(gateway, "shorten", "keep", f"-i {TOPIC} -o short --var FIELDS=id")
        session(gateway, "valve", "cmd/valve").disconnect()
        gateway.stop()
        backup = back_up(gateway)
        gateway.start()
        send(centre, '{"id":1}')
        wait_for_position(centre, 1)
        gateway.kill()
        restore(gateway, backup)
        gateway.start()
        send(centre, '{"id":2}')
        assert commands_until(session(gateway, "valve"), '{"id":2}') == ['{"id":2}']


def test_a_replacement_continues_after_its_predecessor(tmp_path, centre):
    relay = Relay(centre.bootstrap)
    settings = SETTINGS | {"shards": 2}
    with Broker(tmp_path / "gateway", settings, mirror_table(relay.bootstrap)) as gateway:
        send(centre, "open", "purge")
        wait_for_position(centre, 2)
        gateway.kill()
        shutil.rmtree(gateway.data_dir)
        send(centre, "close")
        relay.cut()
        gateway.start()
        valve = session(gateway, "valve", "cmd/valve")
        relay.mend()
        assert commands_until(valve, "close") == ["close"]
        wait_until(lambda: held_count(gateway) == 0, "the delivered command to leave the list")
    relay.close()


def test_a_new_card_holds_a_command_that_has_reached_nobody(tmp_path, centre):
    with Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway:
        send(centre, "open")
        wait_for_position(centre, 1)
        gateway.kill()
        shutil.rmtree(gateway.data_dir)
        send(centre, "close")
        gateway.start()
        wait_for_position(centre, 2)
        assert "holds 1 command" in findings(gateway, "commands hq")[0]
        valve = session(gateway, "valve", "cmd/valve")
        assert held_count(gateway, "--deliver") == 1
        assert commands_until(valve, "close") == ["close"]


def test_a_held_command_that_also_waits_in_a_session_arrives_once(tmp_path, centre):
    with Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway:
        send(centre, "open")
        wait_for_position(centre, 1)
        gateway.kill()
        shutil.rmtree(gateway.data_dir)
        send(centre, "close")
        centre.stop()
        gateway.start()
        session(gateway, "valve", "cmd/valve").disconnect()
        centre.start()
        wait_for_position(centre, 2)
        assert held_count(gateway, "--deliver") == 1
        send(centre, "last")
        assert commands_until(session(gateway, "valve"), "last") == ["close", "last"]


def test_the_first_topic_of_a_pattern_may_be_created_during_a_restart(tmp_path):
    settings = {"mqtt.publish.rules": "to.* -> cmd/{key} topic=rule"}
    with Broker(tmp_path / "centre") as centre:
        tables = mirror_table(centre.bootstrap, **{"downlink.topics": ["to.*"]})
        with Broker(tmp_path / "gateway", settings, tables) as gateway:
            wait_until(lambda: re.search("downlink hq +up", gateway.status_text()), "the link")
            session(gateway, "valve", "cmd/valve").disconnect()
            gateway.stop()
            centre.cli("topic", "create", TOPIC)
            send(centre, "open")
            gateway.start()
            send(centre, "last")
            assert commands_until(session(gateway, "valve"), "last") == ["open", "last"]


@pytest.mark.parametrize("is_running", [False, True])
def test_the_first_topic_may_be_created_after_the_gateway(tmp_path, is_running):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway,
    ):
        wait_until(lambda: "does not exist at the centre" in gateway.log(), "the first search")
        session(gateway, "valve", "cmd/valve").disconnect()
        if not is_running:
            gateway.stop()
        centre.cli("topic", "create", TOPIC)
        send(centre, "open")
        if not is_running:
            gateway.start()
        assert commands_until(session(gateway, "valve"), "open") == ["open"]


@pytest.mark.parametrize(
    ("decision", "released"), [("--deliver", ["open", "purge"]), ("--discard", [])]
)
def test_without_a_position_at_the_centre_the_owner_decides(restricted, decision, released):
    centre, gateway = restricted
    backup = run_past_a_backup(centre, gateway)
    assert not findings(gateway, "commands hq")
    assert GROUP in findings(gateway, "position hq")[0]
    gateway.stop()
    restore(gateway, backup)
    gateway.start()
    send(centre, "new")
    assert commands_until(session(gateway, "valve"), "new") == ["new"]
    gateway.stop()
    gateway.start()
    assert "holds 2 commands" in findings(gateway, "commands hq")[0]
    assert f"sluice mirror commands hq {decision}" in gateway.status_text()
    assert [held_count(gateway, decision) for _ in range(2)] == [2, 0]
    gateway.kill()
    send(centre, "last")
    gateway.start()
    assert commands_until(session(gateway, "valve"), "last") == [*released, "last"]
    assert not findings(gateway, "commands hq")


@pytest.mark.parametrize("shards", [1, 2])
def test_without_a_position_the_old_gateways_readings_reveal_a_disk_image(restricted, shards):
    centre, gateway = restricted
    gateway.settings["shards"] = shards

    def forward(reading):
        publish(gateway.mqtt_port, [("plant/valve", reading)])
        wait_until(
            lambda: reading in centre.cli("consume", "plant.mqtt", "-e", check=False).stdout,
            "the reading",
        )

    forward("before")
    backup = run_past_a_backup(centre, gateway)
    forward("after")
    gateway.kill()
    restore(gateway, backup, is_image=True)
    gateway.start()
    send(centre, "new")
    assert commands_until(session(gateway, "valve"), "new") == ["new"]
    assert held_count(gateway, "--discard") == 2
    gateway.stop()
    send(centre, "last")
    gateway.start()
    assert commands_until(session(gateway, "valve"), "last") == ["last"]


@pytest.mark.parametrize("is_image", [False, True])
def test_a_command_that_waited_in_the_backup_is_held(tmp_path, centre, is_image):
    with Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway:
        session(gateway, "valve", "cmd/valve").disconnect()
        send(centre, "open")
        wait_until_copied(gateway, 1)
        gateway.stop()
        backup = back_up(gateway)
        gateway.start()
        send(centre, "close")
        wait_for_position(centre, 2)
        gateway.kill()
        restore(gateway, backup, is_image)
        gateway.start()
        if is_image:
            wait_until_copied(gateway, 2)
        valve = session(gateway, "valve")
        send(centre, "new")
        assert commands_until(valve, "new") == ["new"]
        wait_until(lambda: held_count(gateway) == 1, "the held command")
        held_count(gateway, "--deliver")
        assert commands_until(valve, "open") == ["open"]


def test_a_cluster_decides_through_any_node_and_a_failover_holds_nothing(make_cluster, centre):
    send(centre, "old")
    cluster = make_cluster(settings=SETTINGS)
    for node in cluster.nodes:
        node.stop()
        node.tables = mirror_table(centre.bootstrap)
    cluster.start()
    wait_for_position(centre, 1)
    leader = cluster.leader(TOPIC)
    other = cluster.others(leader)[0]
    valve = session(other, "valve", "cmd/valve")
    assert held_count(other, "--deliver") == 1
    assert commands_until(valve, "old") == ["old"]
    leader.kill()
    send(centre, "new")
    wait_for_position(centre, 2)
    assert "mqtt.repeat" not in dict(cluster.read(TOPIC)[-1].headers)
    assert held_count(other) == 0


def test_a_gateway_that_returns_holds_what_its_spare_has_had(tmp_path, centre):
    tables = mirror_table(centre.bootstrap)
    with Broker(tmp_path / "gateway", SETTINGS, tables) as gateway:
        valve = session(gateway, "valve", "cmd/valve")
        send(centre, "first")
        commands_until(valve, "first")
        wait_for_position(centre, 1)
        gateway.stop()
        with Broker(tmp_path / "spare", SETTINGS, tables):
            send(centre, "purge")
            wait_for_position(centre, 2)
        send(centre, "close")
        gateway.start()
        assert commands_until(session(gateway, "valve"), "close") == ["close"]
        assert held_count(gateway) == 1


def test_the_commands_that_a_new_centre_already_has_are_held(tmp_path, centre):
    with (
        Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway,
        Broker(tmp_path / "new-centre") as new_centre,
    ):
        valve = session(gateway, "valve", "cmd/valve")
        create_topic(new_centre, TOPIC, {}, 1)
        for broker in (centre, new_centre):
            send(broker, "open", "purge")
        commands_until(valve, "purge")
        gateway.stop()
        gateway.tables = mirror_table(new_centre.bootstrap)
        gateway.start()
        wait_until_copied(gateway, 4)
        send(new_centre, "close")
        assert commands_until(session(gateway, "valve"), "close") == ["close"]
        assert held_count(gateway) == 2


def test_a_restart_before_the_first_fetch_does_not_forget_a_move(tmp_path, centre):
    with (
        Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway,
        Site(tmp_path / "new-centre") as new_centre,
    ):
        session(gateway, "valve", "cmd/valve").disconnect()
        wait_for_position(centre, 0)
        new_centre.cli("topic", "create", TOPIC)
        new_centre.add_user("plant")
        new_centre.allow("plant", "describe", "--topic", TOPIC)
        new_centre.allow("plant", "describe", "--cluster")
        send(new_centre, "copy")
        gateway.stop()
        gateway.tables = table_with_login(new_centre, tmp_path)
        gateway.start()
        wait_until(lambda: "Fetch failed" in gateway.log(), "the denied fetch")
        gateway.stop()
        new_centre.allow("plant", "read", "--topic", TOPIC)
        send(new_centre, "new")
        gateway.start()
        assert commands_until(session(gateway, "valve"), "new") == ["new"]
        assert held_count(gateway) == 1


def test_a_crash_after_a_transaction_is_no_restore(tmp_path, centre):
    with Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway:
        session(gateway, "valve", "cmd/valve").disconnect()
        wait_for_position(centre, 0)
        producer = Producer({"bootstrap.servers": centre.bootstrap, "transactional.id": "app"})
        producer.init_transactions()
        producer.begin_transaction()
        producer.produce(TOPIC, "open", "valve")
        producer.commit_transaction()
        wait_for_position(centre, 2)
        gateway.kill()
        send(centre, "close")
        gateway.start()
        wait_until_copied(gateway, 2)
        assert commands_until(session(gateway, "valve"), "close") == ["open", "close"]
        assert held_count(gateway) == 0


def test_crashes_make_no_command_a_repeat(tmp_path, centre, seeded):
    with Broker(tmp_path / "gateway", SETTINGS, mirror_table(centre.bootstrap)) as gateway:
        session(gateway, "valve", "cmd/valve").disconnect()
        wait_for_position(centre, 0)
        commands = [str(number) for number in range(100)]
        for command in commands:
            send(centre, command)
            time.sleep(seeded.random() * 0.03)
            if seeded.random() < 0.15:
                gateway.kill()
                gateway.start()
        assert commands_until(session(gateway, "valve"), commands[-1]) == commands
