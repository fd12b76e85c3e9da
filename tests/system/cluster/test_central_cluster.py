"""Mirrors to a centre of three brokers, with TLS and SCRAM. `pytest -s` prints the figures."""

import contextlib
import hashlib
import itertools
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from support import PATIENCE_SECONDS, Broker, free_port, run_sluice, wait_until
from support.kafka import Connection, batch, checked
from support.kafka_cluster import KafkaCluster
from support.producers import produce, records_of
from support.secure import PASSWORD, secret_file, table
from support.transforms import texts

PARTITIONS = 6
GATEWAYS = int(os.environ.get("TEST_GATEWAYS", "100"))
OUTAGE_SECONDS = 20
BACKLOG_RECORDS = 2000
STEADY_SECONDS = 20


@pytest.fixture
def tls(tmp_path):
    run_sluice("tls", "init", tmp_path / "tls")
    return tmp_path / "tls"


def mirror(tls, addresses, site, **keys):
    keys |= {"name": "hq", "site": site, "bootstrap": addresses, "topics": ["t"]}
    keys |= {"security.protocol": "SASL_SSL", "ssl.ca.location": tls / "ca.pem"}
    keys |= {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": site}
    return table("mirror", keys | {"sasl.password.file": secret_file(tls / site, PASSWORD)})


def forwarded(gateway):
    return gateway.metrics().total("sluice_mirror_records_total")


def create_user(admin, name):
    scram = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096)
    user = UserScramCredentialUpsertion(name, scram, PASSWORD.encode())
    admin.alter_user_scram_credentials([user])[name].result(PATIENCE_SECONDS)


def start_kafka(centre, tls):
    """Returns the addresses of the secured listeners."""
    (tls / "store").write_text(
        (tls / "gateway.key").read_text() + (tls / "gateway.pem").read_text()
    )
    addresses = [f"127.0.0.1:{free_port()}" for _ in centre.nodes]
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    protocols = "PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT"
    for node, address in zip(centre.nodes, addresses, strict=True):
        listeners = f"PLAINTEXT://{node.bootstrap},SASL_SSL://{address}"
        node.properties |= {
            "listeners": f"{listeners},CONTROLLER://{node.rpc_address}",
            "advertised.listeners": listeners,
            "listener.security.protocol.map": protocols,
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": f"{module} required;",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": tls / "store",
        }
    centre.start()
    create_user(AdminClient({"bootstrap.servers": centre.nodes[0].bootstrap}), "plant")
    return addresses


def reassign(centre, wanted):
    rows = [{"partition_index": index, "replicas": one} for index, one in enumerate(wanted)]
    response = centre.ask(
        "AlterPartitionReassignments", 0, topics=[{"name": "t", "partitions": rows}]
    )
    for one in checked(response).responses[0].partitions:
        checked(one)
    wait_until(lambda: [list(one.replicas) for one in centre.partitions("t")] == wanted, "the move")
    centre.wait_until_in_sync("t")


@pytest.mark.timeout(600)
def test_every_record_reaches_kafka_once_through_restarts_and_moves(make_cluster, tls, tmp_path):
    centre = make_cluster(kind=KafkaCluster, start=False)
    # The only bootstrap broker is restarted too.
    tables = mirror(tls, start_kafka(centre, tls)[:1], "plant", partitions="preserve")
    gateway, stop, rounds = Broker(tmp_path / "gateway", tables=tables), threading.Event(), []

    def write():
        with Connection(gateway.bootstrap) as kafka:
            while not stop.wait(0.05):
                for index in range(PARTITIONS):
                    kafka.produce("t", index, batch(records_of([f"{index} {len(rounds)}"])))
                rounds.append(len(rounds))

    def catch_up(step):
        began, wanted = time.monotonic(), len(rounds) + 1
        for index in range(PARTITIONS):
            wait_until(lambda one=index: centre.end_offset("t", one) >= wanted, step, 90)
        print(f"{step}: caught up in {time.monotonic() - began:.1f} s")

    with gateway, ThreadPoolExecutor(1) as pool:
        gateway.cli("topic", "create", "t", "--partitions", PARTITIONS)
        writing = pool.submit(write)
        try:
            catch_up("start")
            assert {len(one.replicas) for one in centre.partitions("t")} == {3}
            for node in centre.nodes:
                node.send_signal(signal.SIGTERM)
                catch_up(f"{node} stopped")
                centre.start(node)
                centre.wait_until_in_sync("t")
                catch_up(f"{node} back")
            for step in ("moved off the leaders", "moved to new replicas"):
                reassign(centre, [sorted({1, 2, 3} - {p.leader}) for p in centre.partitions("t")])
                catch_up(step)
        finally:
            stop.set()
            writing.result()
        wait_until(lambda: forwarded(gateway) >= PARTITIONS * len(rounds), "the last records")
        for index in range(PARTITIONS):
            assert texts(centre.read("t", index)) == [f"{index} {number}" for number in rounds]
        gateway.cli("mirror", "verify", "hq")
        assert gateway.metrics().total("sluice_mirror_possible_duplicate_batches_total") == 0
        print(f"{PARTITIONS * len(rounds)} records")


def usage(centre):
    """Sums over the nodes."""
    nodes = centre.nodes
    return {
        "kB of peak memory": sum(one.peak_resident_bytes() for one in nodes) / 1000,
        "ms of CPU": sum(one.cpu_seconds() for one in nodes) * 1000,
        "connections": sum(one.metrics().total("sluice_connections") for one in nodes),
        "descriptors": sum(len(list(Path(f"/proc/{n.process.pid}/fd").iterdir())) for n in nodes),
    }


def report(step, before, after):
    each = (f"{(after[name] - before.get(name, 0)) / GATEWAYS:.1f} {name}" for name in after)
    print(f"{step}, for each gateway: {', '.join(each)}")


def readings(site, numbers):
    return [f"{site} {n} {hashlib.shake_128(f'{site}{n}'.encode()).hexdigest(90)}" for n in numbers]


@pytest.mark.timed  # A hundred brokers need the machine.
@pytest.mark.timeout(1800)
def test_a_fleet_returns_together_after_an_outage_of_the_centre(make_cluster, tls, tmp_path):
    centre = make_cluster(start=False)
    addresses = [f"127.0.0.1:{free_port()}" for _ in centre.nodes]
    for node, address in zip(centre.nodes, addresses, strict=True):
        keys = {"name": "fleet", "protocol": "kafka", "listen": address, "authentication": "sasl"}
        keys |= {"tls.certificate": tls / "gateway.pem", "tls.key": tls / "gateway.key"}
        node.tables = table("listener", keys)
    centre.start()
    centre.cli("acl", "create", "--user", "*", "--allow", "all", "--topic", "*")
    empty, fleet = usage(centre), {}

    def wait_for_all(count, seconds):
        waiting = list(fleet.values())

        def are_done():
            while waiting and forwarded(waiting[-1]) >= count:
                waiting.pop()
            return not waiting

        wait_until(are_done, f"{count} records of every gateway", seconds)

    with contextlib.ExitStack() as stack:
        for site in (f"plant-{number}" for number in range(GATEWAYS)):
            centre.nodes[0].cli("user", "create", site, stdin=PASSWORD + "\n")
            keys = {"target": "{site}.{topic}", "status.interval": "5m"}
            gateway = Broker(tmp_path / site, tables=mirror(tls, addresses, site, **keys))
            fleet[site] = stack.enter_context(gateway)
            gateway.cli("topic", "create", "t")
            produce(gateway, "t", readings(site, [0]))
        wait_for_all(1, 120)
        connected, began = usage(centre), time.monotonic()
        report("connected", empty, connected)
        for number, site in itertools.product(range(1, STEADY_SECONDS + 1), fleet):
            time.sleep(max(0, began + number - time.monotonic()))
            produce(fleet[site], "t", readings(site, [number]))
        wait_for_all(STEADY_SECONDS + 1, 60)
        report(f"{STEADY_SECONDS} single readings", connected, usage(centre))

        for node in centre.nodes:
            node.kill()
        count = STEADY_SECONDS + 1 + BACKLOG_RECORDS
        for site, gateway in fleet.items():
            produce(gateway, "t", readings(site, range(STEADY_SECONDS + 1, count)))
        time.sleep(OUTAGE_SECONDS)
        # Their pauses run out while they are stopped, so that all dial in the same instant.
        for gateway in fleet.values():
            gateway.process.send_signal(signal.SIGSTOP)
        centre.start()
        time.sleep(2 * OUTAGE_SECONDS)
        restarted, began = usage(centre), time.monotonic()
        for gateway in fleet.values():
            gateway.process.send_signal(signal.SIGCONT)
        wait_for_all(count, 180)
        report(f"drained in {time.monotonic() - began:.1f} s", restarted, usage(centre))
        peaks = [node.peak_resident_bytes() for node in centre.nodes]
        print(f"peak memory of the nodes: {peaks}")
        assert max(peaks) < 130_000_000
        for site in fleet:
            assert texts(centre.read(f"{site}.t")) == readings(site, range(count))
        listed = centre.cli("fleet", "status", "--output", "json", check=False).stdout
        assert all(f'"{site}"' in listed for site in fleet)
