"""The binary of each package at work; those for ARM run under qemu-user."""

import json
import os
import shlex

import features
import pytest
from artifacts import ROOT, TARGETS, binary_of
from confluent_kafka import Producer

from support import PATIENCE_SECONDS, Broker, free_port, run_sluice, wait_until
from support.cluster import Cluster
from support.old_releases import old_binary
from support.s3 import Bucket
from support.secure import PASSWORD, table
from support.transactions import values
from support.transforms import deploy
from support.two_gateways import wait_for_health


@pytest.fixture(autouse=True, params=TARGETS)
def packaged_binary(request, tmp_path, monkeypatch):
    """Makes the binary of one package the one under test."""
    program, script = tmp_path / "binary", tmp_path / "sluice"
    program.write_bytes(binary_of(request.param))
    # cross/test sets the variable.
    emulator = os.environ[f"CROSS_EMULATOR_{request.param.replace('-', '_')}"]
    interpreter = tmp_path / "interpreter"
    interpreter.write_text(f'#!/bin/sh\nexec {emulator} "$@"\n')
    prefix = [ROOT / "cross/tests/emulate", interpreter, emulator.split()[0]] if emulator else []
    script.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, [*prefix, program]))} "$@"\n')
    for file in (program, interpreter, script):
        file.chmod(0o755)
    monkeypatch.setenv("SLUICE", str(script))


def write_over_tls(cluster, addresses, authority, number):
    """With a client that retries: an emulated node can pause for long enough to lose a lead."""
    settings = {"bootstrap.servers": ",".join(addresses.values()), "enable.idempotence": True}
    settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": str(authority), "log_level": 0}
    settings |= {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "ada"}
    producer, errors = Producer(settings | {"sasl.password": PASSWORD}), []
    value = json.dumps({"n": number, "ssn": "secret"})
    producer.produce("raw", value, on_delivery=lambda error, _: errors.append(error))
    producer.flush(PATIENCE_SECONDS)
    assert errors == [None]
    wait_until(lambda: cluster.end_offset("clean") > number, "the transform")


def test_a_cluster_of_the_last_release_goes_on_with_tls_and_a_transform(tmp_path):
    tls = tmp_path / "tls"
    run_sluice("tls", "init", tls)
    authority = tls / "ca.pem"
    cluster = Cluster(tmp_path, settings={"super.users": "User:ada"})
    addresses = {node: f"{node.host}:{free_port()}" for node in cluster.nodes}
    for node, address in addresses.items():
        keys = {"name": "plant", "listen": address, "authentication": "sasl"}
        keys |= {"tls.certificate": tls / "gateway.pem", "tls.key": tls / "gateway.key"}
        node.tables, node.program = table("listener", keys), old_binary()
    with cluster:
        for topic in ("raw", "clean"):
            cluster.create_topic(topic)
        cluster.cli("user", "create", "ada", stdin=PASSWORD + "\n")
        deploy(cluster, "redact", "redact", "-i raw -o clean --from-offset start")
        write_over_tls(cluster, addresses, authority, 0)
        for node in cluster.nodes:
            node.kill()
            node.program = None
        cluster.start()
        wait_for_health(cluster.nodes[0], healthy=True)
        write_over_tls(cluster, addresses, authority, 1)
        cluster.leader("raw").kill()
        write_over_tls(cluster, addresses, authority, 2)
        outputs = [json.loads(text) for text in values(cluster.bootstrap, "clean")]
        assert outputs == [{"n": number, "ssn": None} for number in range(3)]
        cluster.start()
        cluster.assert_replicas_identical("raw")


def test_the_optional_features_work(tmp_path):
    with (
        Bucket(tmp_path) as bucket,
        Broker(tmp_path, features.settings("127.0.0.1", bucket)) as broker,
    ):
        features.use_all(broker)
        broker.stop()
