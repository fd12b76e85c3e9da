"""Live delivery: subscribers get messages before the flush, once and in their publisher's order."""

import contextlib
import itertools
import json
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, cluster_mqtt, full_disk, registry, site_settings, wait_until
from support.cluster import Cluster
from support.forwarding import bridge_table
from support.kafka import LATEST, Connection
from support.live import (
    REDACTION,
    RULES,
    SHARDS,
    SLOW,
    not_stored,
    payloads,
    publisher,
    stalled,
    store,
    subscriber,
)
from support.mqtt5_client import Client5
from support.mqtt_client import PINGRESP, PUBACK, PUBREC, Client, packet, publish_packet, string
from support.transforms import deploy


@pytest.mark.default
def test_only_subscribers_get_a_message_before_its_flush(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path)) as broker, Connection(broker.bootstrap) as consumer:
        switch = publisher(broker, "first")
        lamps = [
            subscriber(broker, "lamp"),
            subscriber(broker, "#", 1),
            subscriber(broker, "lamp", 1, "persistent", session_expiry=60),
            subscriber(broker, "$share/lamps/lamp", 1),
        ]
        with stalled(broker):
            switch.publish("lamp", "on")
            switch.publish("lamp", "off", 1, 1)
            switch.publish("lamp", "exact", 2, 2)
            for lamp in lamps:
                assert payloads(lamp, 2) == ["on", "off"]
            assert switch.is_quiet() and lamps[0].is_quiet(0.01)
            assert len(consumer.read("mqtt")) == 1
        switch.expect(PUBACK, 1)
        switch.expect(PUBREC, 2)
        for lamp in lamps:
            assert payloads(lamp, 1) == ["exact"]


@pytest.mark.parametrize("topic_filter", ["#", "$share/viewers/#"])
def test_a_large_payload_does_not_wait_either(tmp_path, on_faulty_disk, topic_filter):
    with on_faulty_disk(Broker(tmp_path)) as broker:
        camera = publisher(broker, "first")
        viewer = subscriber(broker, topic_filter)
        with stalled(broker):
            # Large batches bypass the journal, but are committed after this one.
            sent = ["motion", "x" * 500_000, "still"]
            for payload in sent:
                camera.publish("door", payload)
            assert payloads(viewer, 3) == sent
        camera.publish("door", "last", 2, 1)
        assert payloads(viewer, 1) == ["last"]


def check_order(broker, seeded, qualities, areas):
    topics = ["other", *(f"plant/{area}/value" for area in range(areas))]
    hub = publisher(broker)
    clients = [subscriber(broker, "#"), subscriber(broker, "#", 1, receive_maximum=2)]
    for start in range(1, 200, 20):
        sent = {number: seeded.choice(qualities) for number in range(start, start + 20)}
        for number, qos in sent.items():
            hub.publish(seeded.choice(topics), str(number), qos, number)
        # In turn, because a client that takes nothing while the topics are created is not live.
        for number, client in itertools.product(sent, clients):
            assert payloads(client, 1) == [str(number)]
        for _ in filter(None, sent.values()):
            hub.receive()


@pytest.mark.parametrize(
    ("settings", "qualities", "areas"),
    [
        pytest.param(SHARDS, (0, 1), 3, marks=pytest.mark.default),
        (SHARDS, (0, 1, 2), 3),
        (SHARDS, (0, 1, 2), 20),
        ({"storage.flash": "on"}, (0, 1, 2), 20),
    ],
)
def test_the_order_of_one_client_holds_across_topics(tmp_path, seeded, settings, qualities, areas):
    with Broker(tmp_path, RULES | settings) as broker:
        check_order(broker, seeded, qualities, areas)


def test_the_order_holds_in_a_cluster(make_cluster, seeded):
    check_order(make_cluster(settings=RULES).nodes[0], seeded, (0, 1, 2), 5)


@pytest.mark.parametrize("topic_filter", ["plant/#", "$share/group/plant/#"])
def test_a_subscriber_that_lags_and_catches_up_gets_each_message_once(tmp_path, topic_filter):
    """Each burst exceeds the memory of a live queue, and the rest of a round is sent in step."""
    with Broker(tmp_path, RULES | SHARDS | {"storage.flash": "on"}) as broker:
        sensors = [publisher(broker, "plant/0/x", "plant/1/x") for _ in range(3)]
        client = subscriber(broker, topic_filter, 1, receive_maximum=5)
        counts = [itertools.count() for _ in sensors]
        expected = [itertools.count() for _ in sensors]

        def send(index, count):
            for number in itertools.islice(counts[index], count):
                payload = struct.pack("II", index, number) + bytes(16_000)
                sensors[index].publish(f"plant/{index % 2}/{index}", payload, 1, number + 1)
            for _ in range(count):
                sensors[index].receive()

        with ThreadPoolExecutor() as pool:
            for count in [150, *[2] * 30] * 3:
                sending = pool.map(send, range(3), [count] * 3)
                if count > 2:
                    list(sending)
                for _ in range(3 * count):
                    index, number = struct.unpack_from("II", client.message().payload)
                    assert number == next(expected[index])
                list(sending)
        assert client.is_quiet()


@pytest.mark.parametrize("areas", [1, 12])
def test_a_session_gets_again_only_what_it_has_not_acknowledged(tmp_path, areas):
    with Broker(tmp_path, RULES | SLOW) as broker:
        switch = publisher(broker, *(f"plant/{area}/set" for area in range(areas)))
        session = {"clean": False, "session_expiry": 60}
        lamp = subscriber(broker, "plant/#", 1, "lamp", **session)
        switch.publish("plant/0/set", "acknowledged", 1, 1)
        switch.publish("plant/0/set", "open", 1, 2)
        lamp.message()
        unacknowledged = lamp.message(acknowledge=False)
        lamp.disconnect()
        lamp = Client5(broker.mqtt_port, "lamp", **session)
        assert lamp.message() == unacknowledged._replace(dup=True)
        assert lamp.is_quiet()


@pytest.mark.parametrize("topic_filter", ["lamp", "$share/lamps/lamp"])
def test_a_restart_repeats_no_acknowledged_message(tmp_path, topic_filter):
    with Broker(tmp_path, SLOW | {"storage.commit.interval.ms": 500}) as broker:
        switch = publisher(broker, "first")
        session = {"clean": False, "session_expiry": 600}
        lamp = subscriber(broker, topic_filter, 1, "lamp", **session)
        switch.publish("lamp", "toggle", 1, 1)
        lamp.message()
        lamp.ping()
        lamp.receive()
        broker.stop()
        broker.start()
        lamp = Client5(broker.mqtt_port, "lamp", **session)
        store(publisher(broker), "lamp", "next")
        assert payloads(lamp, 1) == ["next"]


def test_a_new_topic_does_not_block_its_client_on_a_stalled_disk(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path, RULES)) as broker:
        hub = publisher(broker, "first")
        client = subscriber(broker, "#")
        with stalled(broker):
            hub.publish("plant/new/value", "1")
            hub.publish("lamp", "2")
            assert payloads(client, 2) == ["1", "2"]
        store(hub, "plant/new/value", "3")
        assert payloads(client, 1) == ["3"] and not_stored(broker) == 1


def test_a_new_subscription_gets_no_message_that_is_still_in_flight(tmp_path):
    with Broker(tmp_path, SLOW | SHARDS) as broker:
        switch = publisher(broker, "first")
        for number in range(20):
            lamp = subscriber(broker, "lamp")
            switch.publish("lamp", str(number))
            assert payloads(lamp, 1) == [str(number)]
            assert number % 5 or lamp.is_quiet()
            lamp.disconnect()


def test_the_unacknowledged_messages_of_a_lost_member_go_to_another(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path)) as broker:
        source = publisher(broker, "first")
        workers = [subscriber(broker, "$share/pool/jobs", 1) for _ in range(3)]
        with stalled(broker):
            for number in (1, 2, 3):
                source.publish("jobs", str(number), 1, number)
            jobs = [worker.message(acknowledge=False).payload.decode() for worker in workers]
            workers[1].unsubscribe(2, "$share/pool/jobs")
            workers[0].close()
            assert payloads(workers[2], 1) == jobs[:1]
        for number in (1, 2, 3):
            source.expect(PUBACK, number)
        assert workers[2].is_quiet()
        workers[1].close()
        assert payloads(workers[2], 1) == jobs[1:2]


def check_redacted_while_stalled(broker, stalled_brokers):
    """The clients are on all shards, and their messages in all partitions."""
    sensors = [publisher(broker, "plant/private/x") for _ in range(3)]
    client = subscriber(broker, "plant/#")
    with stalled(*stalled_brokers):
        for number, sensor in enumerate(sensors * 4):
            sensor.publish(f"plant/private/{number}", json.dumps({"n": number, "operator": "Ann"}))
            payload = client.message().payload
            assert json.loads(payload)["n"] == number and b"Ann" not in payload
    store(sensors[0], "plant/private/x", "{}")
    assert payloads(client, 1) == ["{}"] and client.is_quiet()


def test_a_transform_comes_before_live_delivery(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path, RULES | SHARDS, REDACTION)) as broker:
        check_redacted_while_stalled(broker, [broker])


def test_a_cluster_delivers_before_any_node_has_flushed(tmp_path, on_faulty_disk):
    cluster = Cluster(tmp_path, settings=RULES | {"num.partitions": 3})
    for node in cluster.nodes:
        on_faulty_disk(node).tables = REDACTION
    with cluster:
        cluster.create_topic("plant.private", 3)
        check_redacted_while_stalled(cluster.nodes[0], cluster.nodes)


def test_a_message_that_its_topic_refuses_is_not_delivered(tmp_path, on_faulty_disk):
    broker = on_faulty_disk(Broker(tmp_path, RULES))
    schemas = registry.listen(broker)
    with broker:
        schemas.register("level", {"schemaType": "JSON", "schema": '{"type": "object"}'})
        broker.cli("topic", "create", "plant.typed", "-c", "sluice.value.schema.subject=level")
        broker.cli("topic", "create", "plant.small", "-c", "max.message.bytes=1000")
        sensor = publisher(broker, "plant/typed/x", "plant/small/x")
        client = subscriber(broker, "plant/#")
        with stalled(broker):
            sensor.publish("plant/typed/x", "7")
            sensor.publish("plant/small/x", bytes(2000))
            sensor.publish("plant/typed/x", "{}")
            assert payloads(client, 1) == ["{}"]


def test_qos_0_outlasts_the_memory_that_a_stalled_disk_holds(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path)) as broker:
        switch = publisher(broker, "first")
        lamp = subscriber(broker, "#")
        sent_count = 0
        with stalled(broker):
            while not_stored(broker) < 500:
                sent = [f"{sent_count + number:1000}" for number in range(100)]
                switch.send(b"".join(publish_packet("lamp", payload) for payload in sent))
                assert payloads(lamp, 100) == sent
                sent_count += 100
            late = subscriber(broker, "lamp")
            switch.publish("lamp", "late")
            assert payloads(lamp, 1) == payloads(late, 1) == ["late"]
        store(switch, "lamp", "last")
        assert payloads(lamp, 1) == payloads(late, 1) == ["last"]
        with Connection(broker.bootstrap) as consumer:
            assert len(consumer.read("mqtt")) + not_stored(broker) == sent_count + 3
        assert lamp.is_quiet() and late.is_quiet()


def test_a_full_disk_delivers_qos_0_and_does_not_repeat_qos_1(tmp_path, loop_disk):
    disk = loop_disk(megabytes=300)
    with Broker(tmp_path, {"data.dir": str(disk.mount / "data")}) as broker:
        switch = publisher(broker, "first")
        lamp = subscriber(broker, "lamp", 1)
        full_disk.fill(disk.mount / "ballast", 0)

        def is_refused():
            switch.publish("lamp", "on")
            assert payloads(lamp, 1) == ["on"]
            return not_stored(broker)

        wait_until(is_refused, "a message that is not stored")
        for _ in range(3):
            retrying = Client(broker.mqtt_port, "retrying")
            retrying.publish("lamp", "toggle", 1, 1)
            retrying.ping()
            assert retrying.receive()[0] == PINGRESP
        switch.publish("lamp", "off")
        assert payloads(lamp, 2) == ["toggle", "off"]
        fan = subscriber(broker, "fan", 1)
        switch.publish("fan", "on", 1, 2)
        assert payloads(fan, 1) == ["on"]

        (disk.mount / "ballast").unlink()
        retrying.expect(PUBACK, 1)
        switch.expect(PUBACK, 2)
        store(switch, "lamp", "end")
        assert payloads(lamp, 2) == ["toggle", "end"]


@pytest.fixture
def full_broker(tmp_path, loop_disk):
    """A broker with a full disk, and the file that fills it."""
    disk = loop_disk(megabytes=300)
    with Broker(tmp_path, {"data.dir": str(disk.mount / "data")}) as broker:
        sensor = Client(broker.mqtt_port, "sensor", will=("sensor", "offline", 1, True))
        sensor.publish("sensor", "online", 1, 1, retain=True)
        sensor.expect(PUBACK, 1)
        full_disk.fill(disk.mount / "ballast", 0)
        wait_until(lambda: sensor.publish("filler", "x") or not_stored(broker), "a refusal")
        yield broker, disk.mount / "ballast"


def test_qos_2_that_waits_for_space_does_not_hold_qos_0_back(full_broker):
    broker, ballast = full_broker
    pump = subscriber(broker, "pump/#", 1)
    other = Client(broker.mqtt_port, "other")
    other.publish("pump/2", "kept", 2, 1)
    assert pump.is_quiet()
    panel = Client(broker.mqtt_port, "panel")
    panel.publish("pump/1", "start", 2, 1)
    assert pump.is_quiet()
    switch = Client(broker.mqtt_port, "switch")
    switch.publish("pump/1", "stop", retain=True)
    assert payloads(pump, 1) == ["stop"]
    ballast.unlink()
    other.expect(PUBREC, 1)
    assert payloads(pump, 1) == ["kept"] and panel.ends() == []


@pytest.mark.parametrize("client_ids", ["aaa", "abc"])
def test_the_state_of_a_device_stays_true_on_a_full_disk(full_broker, client_ids):
    broker, ballast = full_broker
    viewer = subscriber(broker, "state", 1)
    device = None
    for client_id in client_ids:
        if device:
            device.close()
            assert payloads(viewer, 1) == ["offline"] and viewer.is_quiet()
        device = Client(broker.mqtt_port, client_id, will=("state", "offline", 1, True))
        device.publish("state", "online", 1, 1, retain=True)
        assert payloads(viewer, 1) == ["online"]
    ballast.unlink()
    device.expect(PUBACK, 1)
    assert viewer.is_quiet(6)
    assert payloads(subscriber(broker, "state"), 1) == ["online"]


@pytest.mark.default
def test_a_burst_of_subscribes_shares_its_saves(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path)) as broker, Connection(broker.bootstrap) as consumer:
        publisher(broker, "first").disconnect()
        hub = Client(broker.mqtt_port, "hub", clean=False)
        bodies = [struct.pack(">H", n) + string(f"lamp/{n}") + b"\x01" for n in range(1, 201)]
        hub.send(b"".join(packet(0x82, body) for body in bodies))
        assert [hub.receive()[-1][:2] for _ in bodies] == [body[:2] for body in bodies]
        assert consumer.offset("__mqtt_sessions", 0, LATEST) < 100
        broker.kill()
        broker.start()
        switch = publisher(broker, "first")
        store(switch, "lamp/200", "on")
        assert Client(broker.mqtt_port, "hub", clean=False).message()[1] == b"on"


def test_a_stop_on_a_full_disk_keeps_the_last_retained_value(tmp_path, loop_disk):
    disk = loop_disk(megabytes=300)
    with Broker(tmp_path, {"data.dir": str(disk.mount / "data")}) as broker:
        door = publisher(broker)
        door.publish("door", "closed", 1, 1, retain=True)
        door.expect(PUBACK, 1)
        full_disk.fill(disk.mount / "ballast", 0)
        wait_until(lambda: door.publish("probe", "x") or not_stored(broker), "a full disk")
        panel = subscriber(broker, "door")
        door.publish("door", "open", retain=True)
        assert payloads(panel, 2) == ["closed", "open"]
        broker.stop()
        broker.start()
        assert payloads(subscriber(broker, "door"), 1) == ["open"]


def test_a_client_is_disconnected_if_its_message_cannot_wait_for_space(tmp_path, loop_disk):
    disk = loop_disk(megabytes=300)
    with Broker(tmp_path, {"data.dir": str(disk.mount / "data"), "memory": "130M"}) as broker:
        camera = publisher(broker, "first")
        lamp = subscriber(broker, "lamp")
        full_disk.fill(disk.mount / "ballast", 0)
        wait_until(lambda: camera.publish("probe", "x") or not_stored(broker), "a full disk")
        for number in range(1, 21):
            camera.publish("camera", "x" * 200_000, 1, number)
        camera.publish("lamp", "on")
        assert payloads(lamp, 1) == ["on"]

        (disk.mount / "ballast").unlink()
        acknowledged = [struct.unpack(">H", body)[0] for _, _, body in camera.ends(60)]
        assert 0 < len(acknowledged) < 20
        assert acknowledged == list(range(1, len(acknowledged) + 1))
        store(publisher(broker), "camera", "resent")


def test_a_failover_repeats_no_message(make_cluster):
    cluster = make_cluster(settings=RULES)
    publisher(cluster.nodes[0])
    home = cluster_mqtt.home(cluster)
    leader, other = cluster.others(home)
    cluster.create_topic("plant.a", replicas=[leader.node_id, other.node_id, home.node_id])
    wait_until(lambda: cluster.leader("plant.a") is leader, "the preferred leader")
    switch = publisher(home, "plant/a/set")
    lamp = subscriber(home, "plant/a/set")
    for number in range(300):
        switch.publish("plant/a/set", str(number))
        assert payloads(lamp, 1) == [str(number)]
    leader.kill()
    cluster.leader("plant.a")
    # QoS 2 comes from the log, after whatever that would repeat.
    publisher(home).publish("plant/a/set", "last", 2, 1)
    assert payloads(lamp, 1) == ["last"]


def test_the_setting_applies_to_connected_subscribers(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path)) as broker:
        switch = publisher(broker, "first")
        lamp = subscriber(broker, "lamp")

        def is_live():
            with stalled(broker), contextlib.suppress(TimeoutError):
                switch.publish("lamp", "on")
                return lamp.message(timeout=1)
            assert payloads(lamp, 1) == ["on"]
            return False

        site_settings.apply(broker, "mqtt.live.delivery = false")
        assert "live.delivery = false" in site_settings.export(broker)
        assert not is_live()
        site_settings.apply(broker, "mqtt.live.delivery = true")
        wait_until(is_live, "live delivery")
        assert lamp.is_quiet()


def check_renamed_while_stalled(broker, stalled_brokers):
    broker.cli("topic", "create", "plant.a", "-p", "3")
    deploy(broker, "probe", "probe", "--on ingest -i plant.a")
    sensor = publisher(broker, *(f"plant/a/{number}" for number in range(9)))
    filters = ["plant/a/0", "$share/old/plant/a/0", "plant/a/renamed", "plant/#"]
    old, group, new, both = (subscriber(broker, topic_filter) for topic_filter in filters)
    with stalled(*stalled_brokers):
        sent = ["rename 1", "kept", "rename 2"]
        sensor.send(b"".join(publish_packet("plant/a/0", payload) for payload in sent))
        assert payloads(both, 3) == sent
        assert payloads(old, 1) == payloads(group, 1) == ["kept"]
        assert new.message()[:2] == ("plant/a/renamed", b"rename 1")
        assert payloads(new, 1) == ["rename 2"]
    store(sensor, "plant/a/0", "rename 3")
    assert payloads(new, 1) == payloads(both, 1) == ["rename 3"]
    assert all(client.is_quiet() for client in (old, group, new, both))


def test_a_message_that_a_transform_renames_does_not_wait(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path, RULES | SHARDS)) as broker:
        check_renamed_while_stalled(broker, [broker])


def test_a_renamed_message_does_not_wait_in_a_cluster(tmp_path, on_faulty_disk):
    cluster = Cluster(tmp_path, settings=RULES)
    for node in cluster.nodes:
        on_faulty_disk(node)
    with cluster:
        check_renamed_while_stalled(cluster.nodes[0], cluster.nodes)


def test_a_will_and_a_bridged_message_wait_only_for_their_transform(tmp_path, on_faulty_disk):
    secret = json.dumps({"operator": "Ann"})
    with Broker(tmp_path / "remote") as remote:
        publisher(remote).publish("plant/private/first", "{}", retain=True)
        bridge = bridge_table(remote.mqtt_port, forward=[], filters=["plant/#"])
        with on_faulty_disk(Broker(tmp_path, RULES | SHARDS, REDACTION + bridge)) as broker:
            client = subscriber(broker, "plant/#")
            assert payloads(client, 1) == ["{}"]
            # Its SUBACK follows the commit of that message, so the bridge takes the next one.
            subscriber(broker, "plant/#")
            device = Client(
                broker.mqtt_port, "device", will=("plant/private/will", secret, 1, False)
            )
            store(device, "plant/private/x", "{}")
            while client.message().topic != "plant/private/x":
                pass
            with stalled(broker):
                publisher(remote).publish("plant/private/bridged", secret)
                received = [client.message()]
                device.publish("plant/private/last", secret)
                device.close()
                received += [client.message(), client.message()]
            assert [it.topic.split("/")[2] for it in received] == ["bridged", "last", "will"]
            assert not any(b"Ann" in it.payload for it in received) and client.is_quiet()
