"""A single node starts after damage to the files that its recovery reads, unless told to halt."""

import time

import pytest
from confluent_kafka import KafkaException, Producer

from support import Broker, wait_until
from support.damage import damage
from support.kafka import Connection
from support.old_releases import RELEASE_0_2_0, old_binary
from support.producers import produce

RING = "journal/shard-000/ring-0000.journal"
CHECKPOINT = "journal/shard-000/checkpoint"
LAYOUT = "journal/layout"
VALUES = [b"early", b"middle", b"late"]
# These bypass the journal.
LARGE_VALUES = [value + b"x" * 70_000 for value in VALUES]
REPAIRS = "sluice_storage_repairs_total"


def read(broker):
    with Connection(broker.bootstrap) as connection:
        return [record.value for record in connection.read("t")]


def fill(broker, values):
    broker.cli("topic", "create", "t")
    for value in values:
        produce(broker, "t", [value])


def wait_for_head():
    """It follows within 10 ms, and nothing outside the broker shows when it has."""
    time.sleep(1)


def assert_refused_when_halting(broker, name):
    before = (broker.data_dir / name).read_bytes()
    broker.settings["storage.on.corruption"] = "halt"
    assert broker.try_start() in (1, 2)
    assert name in broker.log().splitlines()[-1]
    assert (broker.data_dir / name).read_bytes() == before
    del broker.settings["storage.on.corruption"]


@pytest.mark.default
@pytest.mark.parametrize("name", [RING, CHECKPOINT, LAYOUT])
@pytest.mark.promise
def test_a_flipped_bit_costs_nothing(tmp_path, name):
    with Broker(tmp_path) as broker:
        fill(broker, VALUES)
        broker.kill() if name == RING else broker.stop()
        path = broker.data_dir / name
        # Byte 9 belongs to the version.
        damage(path, "flipped", path.read_bytes().index(b"middle") if name == RING else 9)
        assert_refused_when_halting(broker, name)
        broker.start()
        assert read(broker) == VALUES
        assert produce(broker, "t", [b"new"]) == len(VALUES)
        assert broker.metrics().total(REPAIRS) == 1
        assert list((broker.data_dir / "damaged").iterdir())


@pytest.mark.parametrize("shards", [1, 2])
def test_a_lost_commit_costs_its_records_also_when_the_shards_change(tmp_path, shards):
    with Broker(tmp_path, {"shards": 1, "memory": "256M"}) as broker:
        fill(broker, VALUES)
        wait_for_head()
        broker.kill()
        ring = broker.data_dir / RING
        ring.write_bytes(ring.read_bytes().replace(b"middle", b"------"))
        broker.settings["shards"] = shards
        for _ in range(2):
            broker.start()
            assert read(broker) == [b"early", b"late"]
            assert broker.metrics().total("sluice_storage_lost_offsets") == 1
            broker.kill()


@pytest.mark.parametrize("ending", ["stop", "kill"])
@pytest.mark.parametrize("name", [RING, CHECKPOINT, LAYOUT, "heads/shard-000", "logs/t-0~*/*.log"])
def test_a_path_that_stays_unreadable(tmp_path, fault_disk, name, ending):
    disk = fault_disk()
    with Broker(tmp_path / "broker", {"data.dir": str(disk.mount / "data")}) as broker:
        broker.stop()
        broker.start()
        fill(broker, [*LARGE_VALUES, b"small"])
        wait_for_head()
        getattr(broker, ending)()
        (path,) = (disk.mount / "data").glob(name)
        # The fault matches parts of paths, so it would strike the second copy too.
        if name == CHECKPOINT:
            disk.tell(f"lose 0 {disk.backing / 'data' / name}")
        else:
            disk.tell(f"fail read always {path.relative_to(disk.mount)}")
        broker.start()
        assert produce(broker, "t", [b"new"]) >= 4
        values = read(broker)
        assert values[-1] == b"new"
        assert name.endswith(".log") or values[:3] == LARGE_VALUES


@pytest.mark.parametrize("part", ["ring-", "logs/t-0"])
def test_read_errors_that_pass_during_a_start_cost_nothing(tmp_path, fault_disk, part):
    disk = fault_disk()
    with Broker(tmp_path / "broker", {"data.dir": str(disk.mount / "data")}) as broker:
        fill(broker, LARGE_VALUES + VALUES)
        broker.kill()
        disk.tell(f"fail read always {part}")
        broker.spawn()
        signs = ("(os error 5)", "records are lost")
        wait_until(lambda: any(sign in broker.log() for sign in signs), "a failed read")
        disk.tell("heal")
        assert broker.wait_until_serving() is None
        assert read(broker) == LARGE_VALUES + VALUES
        assert broker.metrics().total("sluice_storage_lost_offsets") == 0


@pytest.mark.parametrize("name", [RING, CHECKPOINT, f"{CHECKPOINT}.tmp", LAYOUT])
def test_the_scrub_repairs_a_file_before_a_start_needs_it(tmp_path, name):
    with Broker(tmp_path, {"storage.scrub.interval.ms": 1000}) as broker:
        broker.stop()
        broker.start()
        fill(broker, VALUES)
        path = broker.data_dir / name
        damage(path, "flipped", path.read_bytes().index(b"middle") if name == RING else 12)
        wait_until(lambda: broker.metrics().total(REPAIRS), "the repair")
        broker.kill()
        broker.start()
        assert (read(broker), broker.metrics().total(REPAIRS)) == (VALUES, 0)


def test_a_log_that_release_0_2_left_halted_comes_back(tmp_path):
    broker = Broker(tmp_path)
    broker.program = old_binary(RELEASE_0_2_0)
    with broker:
        fill(broker, LARGE_VALUES)
        wait_for_head()
        broker.kill()
        (segment,) = broker.data_dir.glob("logs/t-0~*/*.log")
        damage(segment, "flipped", segment.read_bytes().index(b"middle"))
        broker.start()
        assert broker.metrics().total("sluice_partitions_stopped") == 1
        broker.stop()
        broker.program = None
        broker.start()
        expected = [*LARGE_VALUES[::2], b"new"]
        assert produce(broker, "t", [b"new"]) == len(expected)
        assert read(broker) == expected


def test_a_transaction_that_spans_a_lost_commit_cannot_commit(tmp_path):
    with Broker(tmp_path, {"shards": 2, "memory": "256M"}) as broker:
        fill(broker, [])
        producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "x"})
        producer.init_transactions(60)
        producer.begin_transaction()
        for value in VALUES:
            producer.produce("t", b"in the transaction")
            assert producer.flush(60) == 0
            produce(broker, "t", [value])
        wait_for_head()
        broker.kill()
        for ring in broker.data_dir.glob("journal/*/ring-0000.journal"):
            ring.write_bytes(ring.read_bytes().replace(b"middle", b"------"))
        broker.start()
        with pytest.raises(KafkaException, match="fenced"):
            producer.commit_transaction(60)
