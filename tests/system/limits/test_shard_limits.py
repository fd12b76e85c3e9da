"""Limits of the process on a broker with several shards: the link, retained messages, memory."""

import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support import Broker, wait_until
from support.kafka import Connection
from support.mqtt5_client import Client5
from support.mqtt_publishers import retain_all
from support.pool import free, used
from support.registry import batch_of
from support.transactions import mirror_table

SHARDS = {"shards": 4, "memory": "400M"}
VALUE_BYTES = 2000


def fill(broker, partitions, total_bytes):
    with Connection(broker.bootstrap) as connection:
        for number in range(total_bytes // (10 * VALUE_BYTES)):
            values = [os.urandom(VALUE_BYTES) for _ in range(10)]
            connection.produce("t", number % partitions, batch_of(*values))


def mirror(gateway):
    status = json.loads(gateway.cli("mirror", "status", "--output", "json").stdout)
    return (status["mirrors"] if isinstance(status, dict) else status)[0]


@pytest.mark.parametrize("partitions", [1, 4])
def test_busy_shards_get_the_whole_monthly_cap_and_no_more(tmp_path, partitions):
    cap = 1 << 20

    def is_spent():
        status = mirror(gateway)
        assert status["month_bytes"] <= cap
        return status["month_bytes"] >= cap * 30 // 32 and status["link"] == "waiting"

    with Broker(tmp_path / "centre") as centre:
        table = mirror_table(centre, "t") + f"month.bytes.max = {cap}\n"
        with Broker(tmp_path / "gateway", SHARDS, table) as gateway:
            gateway.cli("topic", "create", "t", "--partitions", partitions)
            fill(gateway, partitions, 3 * cap)
            wait_until(is_spent, "the cap to be spent")
            # The counts of all shards are loaded, also those of shards that no longer exist.
            for shards in (4, 2):
                gateway.stop()
                gateway.settings["shards"] = shards
                gateway.start()
                time.sleep(2)
                assert mirror(gateway)["records"] < 2 * cap // 256 // VALUE_BYTES + 10


@pytest.mark.timed
@pytest.mark.parametrize("partitions", [1, 4])
def test_busy_shards_get_the_whole_rate_and_no_more(tmp_path, partitions):
    rate, seconds = 100_000, 8
    with Broker(tmp_path / "centre") as centre:
        table = mirror_table(centre, "t") + f"rate.bytes.per.second = {rate}\nbatch.bytes = 20000\n"
        with Broker(tmp_path / "gateway", SHARDS, table) as gateway:
            gateway.cli("topic", "create", "t", "--partitions", partitions)
            fill(gateway, partitions, 3 * rate * seconds)
            wait_until(lambda: mirror(gateway)["records"] > 0, "the first records")
            began, before = time.monotonic(), mirror(gateway)["month_bytes"]
            time.sleep(seconds)
            sent = mirror(gateway)["month_bytes"] - before
            assert 0.6 < sent / (time.monotonic() - began) / rate < 1.2


def test_publishers_on_all_shards_fill_the_retained_index_to_its_limit(tmp_path):
    memory, name_bytes = 70_000_000, 500
    with Broker(tmp_path, {"shards": 2, "memory": memory}) as broker:
        eighth_bytes = broker.metrics().total("sluice_memory_pool_bytes") / 8
        capacity = int(free(broker) - eighth_bytes) // name_bytes
        # One of them is not on the shard of the index.
        clients = [Client5(broker.mqtt_port, f"c{number}") for number in range(2)]

        def retain(client, *numbers, payload="x"):
            """How many are accepted."""
            topics = (f"t/{number:05}/".ljust(name_bytes, "x") for number in numbers)
            return retain_all(client, [(topic, payload) for topic in topics]).count(0)

        with ThreadPoolExecutor() as pool:
            halves = [range(first, capacity + 200, 2) for first in (0, 1)]
            accepted = pool.map(lambda client, half: retain(client, *half), clients, halves)
            assert 0.7 * capacity < sum(accepted) < capacity
        # The tables of activity are charged a little later.
        assert eighth_bytes / 2 < free(broker) < eighth_bytes + 16 * 1024
        assert used(broker) <= broker.metrics().total("sluice_memory_pool_bytes")
        for number, client in enumerate(clients):
            assert retain(client, number, payload="an update") == 1
            assert retain(client, *range(100 + number, 300, 2), payload="") == 100
            assert 0 < retain(client, *range(900_000 + number, 901_000, 2)) < 500
        # It waits for every ticket, also for those that were refused.
        assert clients[0].subscribe(1, ("t/00005/#", 0)) == [0]
        assert clients[0].message().payload == b"x"


def doctor(broker, name):
    report = json.loads(broker.cli("doctor", "--output", "json", check=False).stdout)
    return next(check for check in report["checks"] if check["name"] == name)


def resident_bytes(broker):
    status = Path(f"/proc/{broker.process.pid}/status").read_text()
    return int(re.search(r"RssAnon:\s+(\d+)", status)[1]) * 1024


def test_heaps_reuse_the_buffers_that_other_shards_free(tmp_path):
    value, rounds = os.urandom(900_000), 300
    records = batch_of(value)
    with Broker(tmp_path, {"shards": 5, "memory": "600M"}) as broker:
        assert "a heap per shard" in doctor(broker, "layout")["detail"]
        broker.cli("topic", "create", "t", "--partitions", 5)
        with Connection(broker.bootstrap) as connection:
            for number in range(rounds):
                offset = connection.produce("t", number % 5, records)
                assert value in connection.fetch("t", number % 5, offset)
        assert resident_bytes(broker) < rounds * len(value) / 2


def test_a_limit_on_address_space_leaves_one_heap(tmp_path):
    broker = Broker(tmp_path, {"shards": 5, "memory": "2G"})
    broker.prefix = ["prlimit", f"--as={3 << 30}"]
    with broker:
        broker.cli("topic", "create", "t", "--partitions", 5)
        fill(broker, 5, 200_000)
        check = doctor(broker, "layout")
        assert check["status"] == "warning" and "no address space" in check["detail"]


def test_memory_lock_refuses_a_limit_below_the_program(tmp_path):
    """Higher limits need privileges; cross/tests/test_numa.py has them."""
    broker = Broker(tmp_path, {"memory.lock": True})
    broker.prefix = ["prlimit", "--memlock=65536"]
    if os.geteuid() == 0:
        broker.prefix += ["setpriv", "--bounding-set=-ipc_lock"]
    assert broker.try_start() == 2 and "ulimit -l" in broker.log()
