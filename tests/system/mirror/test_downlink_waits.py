"""One partition of a downlink waits for the centre and says why, and the others continue."""

import pytest
from confluent_kafka import Producer

from support import PATIENCE_SECONDS, Broker, wait_until
from support.flows import flow, wait_for_flow
from support.mirror import write_config
from support.producers import produce
from support.rules import findings
from support.transforms import read, read_until, texts

KEYS = {
    "topics": [],
    "downlink.topics": ["commands", "files"],
    "downlink.fetch.max.wait.ms": 500,
    "downlink.metadata.max.age.ms": 500,
}


@pytest.fixture
def centre(tmp_path):
    settings = {"memory": "400M", "shards": 2, "socket.request.max.bytes": "32M"}
    with Broker(tmp_path / "centre", settings) as broker:
        broker.cli("topic", "create", "commands", "--partitions", 3)
        broker.cli("topic", "create", "files", "-c", "max.message.bytes=20000000")
        yield broker


@pytest.fixture
def gateway(tmp_path, centre):
    mirror = write_config(tmp_path, centre.bootstrap, **KEYS).read_text()
    with Broker(tmp_path / "gateway", tables=mirror) as broker:
        for topic in ("commands", "files"):
            produce(centre, topic, ["before"])
            read_until(broker, topic, "before")
        yield broker


@pytest.mark.default
def test_a_batch_above_the_limit_holds_only_its_partition_until_it_is_deleted(centre, gateway):
    produce(centre, "files", [bytes(9 << 20)])
    produce(centre, "files", ["after"])
    (warning,) = wait_until(
        lambda: [text for text in findings(gateway, "downlink hq") if "8 MiB" in text], "a warning"
    )
    assert "topic files: partition 0" in warning and "before offset 2;" in warning
    for partition in range(3):
        produce(centre, "commands", ["later"], partition)
        read_until(gateway, "commands", "later", partition)
    assert texts(read(gateway, "files")) == ["before"]
    assert flow(gateway, "downlink", "files")["state"] == "delayed"

    centre.cli("topic", "trim", "files", "--offset", 2)
    assert read_until(gateway, "files", "after") == ["before", "after"]
    assert findings(gateway, "downlink hq") == []


@pytest.mark.default
def test_records_behind_an_open_transaction_are_counted_without_a_warning(centre, gateway):
    settings = {"transactional.id": "job", "transaction.timeout.ms": 900_000, "log_level": 0}
    job = Producer({"bootstrap.servers": centre.bootstrap} | settings)
    job.init_transactions(PATIENCE_SECONDS)
    job.begin_transaction()
    job.produce("commands", b"undecided", partition=0)
    assert job.flush(PATIENCE_SECONDS) == 0
    produce(centre, "commands", ["behind"])

    row = wait_for_flow(gateway, "downlink", "commands", state="delayed", waiting=2)
    assert "partition 0 waits for a transaction" in row["detail"]
    assert "2 records behind an open transaction" in gateway.status_text()

    job.abort_transaction(PATIENCE_SECONDS)
    assert read_until(gateway, "commands", "behind") == ["before", "behind"]
    wait_for_flow(gateway, "downlink", "commands", state="ok", waiting=0)
