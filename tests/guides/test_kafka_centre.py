"""The guides for the centre work with Apache Kafka, and the rights that they grant suffice."""

import shutil
from pathlib import Path

import pytest

from support.guide import ROOT
from support.guide_site import arrives, change_by_orders, publish, replay_and_retire_the_key

LISTENERS = "PLAINTEXT://127.0.0.1:9092,SASL_SSL://kafka.example.com:9093"
LOGIN = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
SETTINGS = [
    f"listeners={LISTENERS},CONTROLLER://127.0.0.1:9094",
    f"advertised.listeners={LISTENERS}",
    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT",
    "controller.quorum.voters=1@127.0.0.1:9094",
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:admin;User:ANONYMOUS",
    "auto.create.topics.enable=false",
    "sasl.enabled.mechanisms=SCRAM-SHA-256",
    f"listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config={LOGIN}",
    "ssl.keystore.type=PEM",
    "ssl.keystore.location=keystore.pem",
]


@pytest.fixture
def empty_centre(machine):
    booted = machine("kafka.example.com")
    booted.provide("java", f'exec {Path(shutil.which("java")).resolve()} "$@"')
    settings = " ".join(f"'{one}'" for one in SETTINGS)
    booted.run(f"""
        sluice tls init tls
        cat tls/gateway.key tls/gateway.pem > keystore.pem
        cp tls/ca.pem /etc/ssl/certs/ca-certificates.crt
        {ROOT}/tests/kafka-broker start --port 9092 --data-dir data {settings} > log 2>&1 &
    """)
    booted.wait_for("sleep 1; cat log", "ready 127")
    return booted


def test_readings_commands_and_status_pass_through_apache_kafka(site, centre):
    arrives(centre, "21.5")
    centre.wait_for("sluice fleet status --profile centre.toml", "plant-7 +1 ")
    site.run("sluice doctor && sluice mirror verify headquarters")

    centre.follow("send-commands", "At the centre")
    site.follow("send-commands", "On a gateway")
    site.follow("send-commands", "Subscribe")
    centre.follow("send-commands", "Send")
    site.follow("send-commands", "Receive")

    centre.follow("prepare-the-centre", "Where topics are scarce")
    site.follow("prepare-the-centre", "On the gateway")
    publish(site, "22")
    arrives(centre, "21.5", "22", topic="readings")


def test_orders_pass_through_apache_kafka(site, centre):
    change_by_orders(site, centre)
    replay_and_retire_the_key(site, centre)
