"""Transforms take their memory from the other budgets, and only while they are deployed."""

import contextlib

import pytest

from support import Broker, wait_until
from support.mqtt_client import Client, Closed
from support.transforms import deploy

LENDERS = ("requests", "small_requests", "responses", "small_responses", "partitions", "mqtt")
SHARE = "sluice_transform_memory_share_bytes"


def budgets(broker):
    families = ("sluice_memory_budget_limit_bytes", "sluice_memory_plan_bytes")
    samples = [one for one in broker.metrics().samples if one.name in families]
    return sum(one.value for one in samples if one.labels["budget"] in LENDERS)


def create(broker, partitions):
    return broker.cli("topic", "create", "wide", "--partitions", partitions, check=False)


@pytest.mark.parametrize("shards", [1, 2])
def test_the_other_budgets_shrink_by_the_share_and_get_it_back(tmp_path, shards):
    with Broker(tmp_path, {"memory": "130M", "shards": shards}) as broker:
        planned = budgets(broker)
        for name, limit in (("small", "4Mi"), ("large", "30M")):
            deploy(broker, name, "probe", f"-i {name} --on ingest --memory {limit}")
            share = broker.metrics().total(SHARE)
            assert share >= broker.metrics().total("sluice_transform_memory_used_bytes") > 0
            assert planned - budgets(broker) == pytest.approx(share, rel=0.01)
        assert share == 130_000_000 / 4
        broker.kill()
        broker.start()
        wait_until(lambda: planned - budgets(broker) >= share, "the share after a restart")
        assert "is limited to" in create(broker, 8000).stderr
        for name in ("small", "large"):
            broker.cli("transform", "delete", name)
        assert (budgets(broker), broker.metrics().total(SHARE)) == (planned, 0)


def test_a_transform_is_refused_if_the_partitions_need_its_memory(tmp_path):
    with Broker(tmp_path, {"memory": "48Mi", "shards": 1}) as broker:
        assert create(broker, 2000).returncode == 0
        refused = deploy(broker, "t", "probe", "-i wide --on ingest", check=False)
        assert refused.returncode != 0 and "but there are 2000" in refused.stderr
        broker.cli("topic", "delete", "wide")
        deploy(broker, "t", "probe", "-i wide --on ingest")


def test_mqtt_connections_give_their_part_and_get_it_back(tmp_path):
    with Broker(tmp_path, {"memory": "48Mi", "shards": 1}) as broker:
        clients = []

        def connect_up_to(count):
            with contextlib.suppress(Closed, OSError):
                while len(clients) < count and (one := Client(broker.mqtt_port, "")).code == 0:
                    clients.append(one)
            return len(clients)

        deploy(broker, "t", "probe", "-i raw --on ingest")
        assert 100 < connect_up_to(700) < 700
        broker.cli("transform", "delete", "t")
        assert connect_up_to(700) == 700
        refused = deploy(broker, "t", "probe", "-i raw --on ingest", check=False)
        assert "MQTT connections, but there are 700" in refused.stderr
