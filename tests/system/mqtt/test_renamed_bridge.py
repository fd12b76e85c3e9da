"""A bridge whose `name` changes keeps its positions, dead letters and default client id."""

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.cluster_mqtt import home
from support.forwarding import LimitedBroker, bridge_table, numbered, wait_for_counts
from support.producers import publish
from support.site_settings import apply, reload, reloadable


def change(gateway, tables):
    gateway.tables = tables
    assert reload(gateway) is None


def bridges(gateway):
    return {bridge["name"]: bridge for bridge in gateway.admin_json("/mqtt")["bridges"]}


def payloads(cloud):
    return [int(arrival.payload) for arrival in cloud.arrivals]


@pytest.mark.parametrize("start", [pytest.param("earliest", marks=pytest.mark.default), "latest"])
def test_it_sends_its_backlog_and_dead_letters_but_no_history(tmp_path, start):
    with LimitedBroker() as cloud:

        def table(name, **keys):
            return bridge_table(cloud.port, name=name, **{"forward.start": start} | keys)

        tables = table("cloud", **{"forward.message.max.bytes": 2})
        with reloadable(Broker(tmp_path, {"shards": 2}, tables)) as gateway:
            publish(gateway.mqtt_port, numbered(100, 101) + numbered(0, 5))
            wait_until(lambda: len(cloud.arrivals) == 5, "the history")
            wait_for_counts(gateway, lag_records=0)
            client_id = bridges(gateway)["cloud"]["client_id"]
            cloud.is_up = False
            publish(gateway.mqtt_port, numbered(5, 10))
            change(gateway, table("central"))
            cloud.is_up = True
            wait_for_counts(gateway, lag_records=0)
            assert payloads(cloud) == list(range(10))
            gateway.cli("mqtt", "retry", "central")
            wait_until(lambda: payloads(cloud)[10:] == [100], "the dead letter")
            gateway.stop()
            gateway.start()
            publish(gateway.mqtt_port, numbered(10, 11))
            wait_until(lambda: 10 in payloads(cloud), "the next message")
            assert payloads(cloud) == [*range(10), 100, 10]
            assert bridges(gateway)["central"]["client_id"] == client_id
            assert "forget" not in gateway.status_text()


def test_another_destination_or_a_second_bridge_starts_at_the_beginning(tmp_path):
    with (
        LimitedBroker() as cloud,
        reloadable(Broker(tmp_path, tables=bridge_table(cloud.port))) as gateway,
    ):
        publish(gateway.mqtt_port, numbered(0, 3))
        wait_until(lambda: len(cloud.arrivals) == 3, "the history")
        change(gateway, bridge_table(cloud.port, name="other", **{"forward.prefix": "x/"}))
        wait_until(lambda: len(cloud.arrivals) == 6, "the history under another prefix")
        change(gateway, bridge_table(cloud.port, name="central"))
        publish(gateway.mqtt_port, numbered(3, 4))
        wait_until(lambda: 3 in payloads(cloud), "the next message")
        assert payloads(cloud)[6:] == [3]
        change(gateway, gateway.tables + bridge_table(cloud.port))
        wait_until(lambda: payloads(cloud)[7:] == [0, 1, 2, 3], "the history of a new bridge")
        assert len({bridge["client_id"] for bridge in bridges(gateway).values()}) == 2


def test_it_gets_the_commands_that_were_queued_for_its_old_name(tmp_path):
    with Broker(tmp_path / "cloud") as cloud:

        def table(name):
            keys = {"name": name, "address": f"mqtt://127.0.0.1:{cloud.mqtt_port}"}
            return "[[mqtt.bridge]]\n" + "".join(
                f'{key} = "{value}"\n' for key, value in (keys | {"filters": "valve"}).items()
            )

        with Broker(tmp_path / "gateway", tables=table("down")) as gateway:
            wait_until(lambda: bridges(gateway)["down"]["state"] == "running", "the subscription")
            publish(cloud.mqtt_port, [("valve", b"open")])
            wait_until(lambda: bridges(gateway)["down"]["acknowledged"] == 1, "the first command")
            gateway.stop()
            publish(cloud.mqtt_port, [("valve", b"close")])
            gateway.tables = table("commands")
            gateway.start()
            wait_until(
                lambda: "close" in gateway.cli("consume", "mqtt", "-e").stdout, "the queued command"
            )


def test_it_keeps_the_default_client_id_in_a_cluster(tmp_path):
    with LimitedBroker() as cloud, Cluster(tmp_path) as cluster:
        client_ids = []
        for number, name in enumerate(["cloud", "central"]):
            apply(cluster.nodes[0], bridge_table(cloud.port, name=name))
            wait_until(lambda name=name: name in bridges(home(cluster)), "the bridge")
            publish(home(cluster).mqtt_port, numbered(number, number + 1))
            wait_until(lambda number=number: number in payloads(cloud), "the message")
            client_ids.append(bridges(home(cluster))[name]["client_id"])
        assert client_ids[0] == client_ids[1]
