"""Clients that others wrote, over SASL_SSL and with client certificates."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

from support import PATIENCE_SECONDS
from support.secure import PASSWORD

CACHE = Path(__file__).resolve().parents[2] / ".cache"
LOGINS = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "certificate"]

PAHO = """
import sys
import paho.mqtt.publish as publish, paho.mqtt.subscribe as subscribe, json
options = json.loads(sys.argv[1])
publish.single("plant/ada/t", "21.5", qos=1, retain=True, **options)
print(subscribe.simple("plant/ada/#", qos=1, **options).payload.decode())
"""


def run(*command, stdin="", variables=None):
    result = subprocess.run(
        [str(part) for part in command],
        input=stdin,
        env=os.environ | (variables or {}),
        capture_output=True,
        text=True,
        timeout=3 * PATIENCE_SECONDS,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture
def plant(site):
    """`ada` has what a producer, a consumer and a sensor need, and no more."""
    site.cli("topic", "create", "t")
    site.allow("ada", "read,write", "--topic", "t", "--mqtt", "plant/%u/#")
    site.allow("ada", "read", "--group", "g")
    return site


@pytest.mark.parametrize("login", [pytest.param(LOGINS[0], marks=pytest.mark.default), *LOGINS[1:]])
def test_librdkafka(plant, login):
    settings = {"ssl.ca.location": str(plant.authority)}
    if login == "certificate":
        certificate, key = map(str, plant.certificate("ada"))
        settings |= {"ssl.certificate.location": certificate, "ssl.key.location": key}
        settings |= {"bootstrap.servers": plant.address("mtls"), "security.protocol": "SSL"}
    else:
        settings |= {"sasl.mechanism": login, "sasl.username": "ada", "sasl.password": PASSWORD}
        settings |= {"bootstrap.servers": plant.address("sasl"), "security.protocol": "SASL_SSL"}
    producer = Producer(settings | {"enable.idempotence": True})
    producer.produce("t", b"one")
    assert producer.flush(PATIENCE_SECONDS) == 0
    consumer = Consumer(settings | {"group.id": "g", "auto.offset.reset": "earliest"})
    consumer.subscribe(["t"])
    assert consumer.poll(PATIENCE_SECONDS).value() == b"one"
    assert consumer.commit(asynchronous=False)[0].error is None
    consumer.close()
    assert not [one for one in plant.audit() if one["event"] in {"denied", "login_failed"}]


def java(tool, *arguments, stdin=""):
    options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{CACHE}/kafka/libs/*"]
    return run("java", *options, tool, *arguments, stdin=stdin)


def test_java_clients_and_tools(plant, tmp_path):
    trust = f"ssl.truststore.type=PEM\nssl.truststore.location={plant.authority}\n"
    store, as_root, as_bob = (
        tmp_path / "root.pem",
        tmp_path / "root.properties",
        tmp_path / "bob.properties",
    )
    store.write_text("".join(path.read_text() for path in plant.certificate("root")))
    as_root.write_text(
        f"{trust}security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={store}\n"
    )
    as_bob.write_text(
        f"{trust}security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config="
        "org.apache.kafka.common.security.scram.ScramLoginModule required "
        'username="bob" password="pencil";\n'
    )
    root = ["--bootstrap-server", plant.address("mtls"), "--command-config", as_root]
    bob = ["--bootstrap-server", plant.address("sasl"), "--command-config", as_bob, "--topic", "t"]
    tool = "org.apache.kafka.tools.ConfigCommand"
    user = [tool, *root, "--entity-type", "users", "--entity-name", "bob"]
    java(*user, "--alter", "--add-config", "SCRAM-SHA-512=[password=pencil]")
    java(*user, "--alter", "--add-config", "producer_byte_rate=1000000")
    described = java(*user, "--describe")
    assert "producer_byte_rate=1000000" in described
    assert "SCRAM-SHA-512=iterations=4096" in described
    acls = ["org.apache.kafka.tools.AclCommand", *root]
    java(
        *acls,
        "--add",
        "--allow-principal",
        "User:bob",
        "--producer",
        "--consumer",
        "--topic",
        "t",
        "--group",
        "g",
    )
    assert "name=mqtt:plant/%u/#" in java(*acls, "--list")
    java("org.apache.kafka.tools.ConsoleProducer", *bob, stdin="one\n")
    consumer = "org.apache.kafka.tools.consumer.ConsoleConsumer"
    assert (
        "one"
        in java(consumer, *bob, "--group", "g", "--from-beginning", "--max-messages", 1).split()
    )


def test_franz_go(plant):
    certificate, key = plant.certificate("ada")
    variables = {
        "BOOTSTRAP": plant.address("sasl"),
        "MTLS_BOOTSTRAP": plant.address("mtls"),
        "TLS_CA": str(plant.authority),
        "TLS_CERTIFICATE": str(certificate),
        "TLS_KEY": str(key),
        "PASSWORD": PASSWORD,
    }
    suite = os.environ.get("GO_SUITE", CACHE / "go/suite")
    assert "--- PASS: TestFranzSecure " in run(
        suite, "-test.v", "-test.run", "TestFranzSecure", variables=variables
    )


@pytest.mark.parametrize("listener", ["mqtt", "mqtt-mtls", "websocket"])
def test_paho(plant, listener):
    options = {
        "hostname": "localhost",
        "port": plant.ports[listener],
        "tls": {"ca_certs": plant.authority},
    }
    if listener == "mqtt-mtls":
        options["tls"] |= dict(zip(("certfile", "keyfile"), plant.certificate("ada"), strict=True))
    else:
        options["auth"] = {"username": "ada", "password": PASSWORD}
    options["transport"] = "websockets" if listener == "websocket" else "tcp"
    assert (
        run(CACHE / "venv-mqtt/bin/python", "-c", PAHO, json.dumps(options, default=str))
        == "21.5\n"
    )


@pytest.mark.parametrize("listener", ["mqtt", "mqtt-mtls"])
def test_mosquitto(plant, listener):
    certificate, key = plant.certificate("ada")
    login = (
        ["-u", "ada", "-P", PASSWORD]
        if listener == "mqtt"
        else ["--cert", certificate, "--key", key]
    )
    common = [
        "-h",
        "localhost",
        "-p",
        plant.ports[listener],
        "--cafile",
        plant.authority,
        *login,
        "-q",
        1,
    ]
    run("mosquitto_pub", *common, "-t", "plant/ada/t", "-m", "21.5", "-r")
    assert run("mosquitto_sub", *common, "-t", "#", "-C", 1) == "21.5\n"
