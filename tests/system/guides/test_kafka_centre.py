"""The guides for the centre work with Apache Kafka, and the rights that they grant suffice."""

import json
import re
import shlex
import shutil
import sys
import time
from datetime import datetime
from pathlib import Path

import pytest

from support.consumers import consumer_commands
from support.guide import ROOT, blocks, guides
from support.guide_site import (
    add_pump,
    arrives,
    change_by_orders,
    give_analyst_tools,
    publish,
    replay_and_retire_the_key,
)
from support.guide_start import INIT, set_up_one_gateway, take_the_tour
from support.installed import TESTS, require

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


def start_kafka(booted, settings):
    booted.provide("java", f'exec {Path(shutil.which("java")).resolve()} "$@"')
    start = f"{sys.executable} {ROOT}/tests/kafka-broker start --port 9092 --data-dir data"
    booted.run(f"{start} {shlex.join(settings)} > log 2>&1 &")
    booted.wait_for("sleep 1; cat log", "ready 127")


@pytest.fixture
def empty_centre(machine):
    booted = machine("kafka.example.com")
    booted.run("""
        sluice tls init tls
        cat tls/gateway.key tls/gateway.pem > keystore.pem
        cp tls/ca.pem /etc/ssl/certs/ca-certificates.crt
    """)
    start_kafka(booted, SETTINGS)
    return booted


def test_the_tour_of_the_readme_on_the_machine_of_apache_kafka(empty_centre):
    take_the_tour(empty_centre, "localhost:9092")


def start_plain_kafka(machine, *further_settings):
    centre = machine("kafka.example.com")
    listener = "PLAINTEXT://kafka.example.com:9092"
    settings = [
        "listeners=PLAINTEXT://:9092,CONTROLLER://127.0.0.1:9094",
        f"advertised.listeners={listener}",
        "controller.quorum.voters=1@127.0.0.1:9094",
    ]
    start_kafka(centre, [*settings, *further_settings])
    return centre


def test_a_connector_is_replaced_beside_a_java_producer_of_the_same_keys(machine):
    centre = start_plain_kafka(machine)
    java = (
        f"java -cp '{TESTS}/.cache/kafka/libs/*' org.apache.kafka.tools.ConsoleProducer"
        " --bootstrap-server kafka.example.com:9092 --reader-property parse.key=true"
    )
    centre.run(rf"""
        sluice topic create meters --partitions 100 -b kafka.example.com:9092
        sluice topic create settings -c cleanup.policy=compact -b kafka.example.com:9092
        printf 'm-17\t{{"interval":%d}}\n' 10 60 | {java} --topic settings
        printf 'm-%d\tjava\n' $(seq 200) | {java} --topic meters
    """)
    gateway = machine("gw1")
    gateway.run("systemctl start sluice")
    gateway.follow("from-an-mqtt-connector", "Set it up")
    gateway.run(r"""
        printf '{"device":{"id":"m-%d"}}\n' $(seq 200) | mosquitto_pub -q 1 -t plant/a/energy -l
    """)
    places = r"kcat -C -b kafka.example.com -t meters -e -q -f '%k %p\n'"
    centre.wait_for(f"{places} | wc -l", "401")
    assert len(set(centre.run(places).splitlines())) == 200
    assert "compact" in gateway.run("sluice topic describe settings")


def test_a_connector_is_replaced_for_devices_that_stay_on_their_broker(machine):
    require("mosquitto")
    centre = machine("kafka.example.com")
    centre.run("""
        sluice start --data-dir data --mqtt-listen off --kafka-listen 0.0.0.0:9092 \
          --advertise kafka.example.com:9092 > sluice.log 2>&1 &
    """)
    centre.wait_for("sluice topic create settings -c cleanup.policy=compact && echo made", "made")
    centre.run(r"""
        printf 'm-17 {"interval":%d}\n' 10 60 | kcat -P -b localhost -t settings -K ' '
    """)
    # This machine is mqtt.example.com too.
    broker = centre
    start = "mosquitto -c mosquitto.conf > log 2>&1 & echo $! > pid"
    broker.run(r"printf 'listener 1883\nallow_anonymous true\nuser root\n' > mosquitto.conf")
    broker.run(start)
    gateway = machine("gw1")
    gateway.run("systemctl start sluice")
    gateway.follow("from-an-mqtt-connector", "Set it up")
    gateway.follow("from-an-mqtt-connector", "If the devices stay on their broker")
    setting = "mosquitto_sub -t config/m-17 -C 1 -W 1 --retained-only"
    broker.wait_for(setting, '"interval":60')
    broker.run('kill "$(cat pid)"; while [ -e "/proc/$(cat pid)/exe" ]; do sleep 0.1; done')
    broker.run(start)
    broker.wait_for(setting, '"interval":60')
    broker.run("""mosquitto_pub -q 1 -t plant/south/energy -m '{"device":{"id":"m-18"}}'""")
    centre.wait_for(r"sluice consume meters -e -f '%k\n'", "m-18")


def test_a_new_target_keeps_the_times_where_kafka_would_replace_them(machine):
    centre = start_plain_kafka(machine, "log.message.timestamp.type=LogAppendTime")
    take_the_tour(machine("gw1"))
    assert '"tstype":"create"' in centre.run("kcat -C -b kafka.example.com -t lab-1.mqtt -e -q -J")


def test_the_tour_of_the_readme_reaches_apache_kafka_with_its_defaults(machine):
    centre = start_plain_kafka(machine)
    take_the_tour(machine("gw1"))
    assert centre.run("kcat -C -b kafka.example.com -t lab-1.mqtt -e -q") == "21.5\n"


def test_one_gateway_is_set_up_at_an_empty_apache_kafka(machine, empty_centre):
    gateway = machine("gw1")
    set_up_one_gateway(gateway, empty_centre)
    assert "exists   user plant-7" in gateway.run(INIT.text)
    second = gateway.attempt(f"mkdir other; cd other; {INIT.text}")
    assert "already has a user plant-7" in second.stderr


def test_readings_commands_and_status_pass_through_apache_kafka(site, centre):
    arrives(centre, "21.5")
    centre.wait_for("sluice fleet status --profile centre.toml", "plant-7 +1 ")
    site.run("sluice doctor && sluice mirror verify headquarters")

    centre.follow("send-commands", "At the centre")
    site.follow("send-commands", "On a gateway")
    site.follow("send-commands", "A setpoint")
    site.follow("send-commands", "A command")
    centre.follow("send-commands", "Send")
    site.follow("send-commands", "Receive")

    centre.follow("prepare-the-centre", "Where topics are scarce")
    site.follow("prepare-the-centre", "On the gateway")
    publish(site, "22")
    arrives(centre, "21.5", "22", topic="readings")


def test_a_station_sends_summaries_alarms_and_requested_readings_to_apache_kafka(site, centre):
    add_pump(site)
    site.follow("send-summaries")
    assert "plant-7.raw" not in centre.run("sluice topic list").split()
    centre.wait_for("sluice consume plant-7.valve -e -f '%k %v'", "pump close")
    checks = json.loads(site.attempt("sluice status --output json").stdout)["checks"]
    assert not [check for check in checks if check["status"] != "ok" and "raw" in check["detail"]]


def test_orders_pass_through_apache_kafka(site, centre):
    change_by_orders(site, centre)
    replay_and_retire_the_key(site, centre)


def test_python_and_sql_make_the_same_table(site, centre):
    guide = "read-at-the-centre"
    give_analyst_tools(centre)
    site.follow("change-a-site", "Edit and apply")
    publish(site, """'{"celsius": 22}'""")
    arrives(centre, '{"celsius": 22}', topic="plant-7.temperatures")
    site.run("sluice site export | grep -v ^headers | sluice site apply -")
    publish(site, "23")
    arrives(centre, '{"celsius": 22}', "23", topic="plant-7.temperatures")
    centre.follow(guide, "Make a login and a table")
    tables = []
    python = blocks(guides()[guide], "sh", "Fill the table")
    for way in (python, blocks("docs/features/readings/exports.md", "sh")):
        centre.follow_blocks(way)
        centre.follow(guide, "Query the table")
        rows = centre.run("sqlite3 readings.db 'SELECT * FROM readings; DELETE FROM readings'")
        tables.append(sorted((row.split("|") for row in rows.splitlines()), key=lambda row: row[3]))
    assert tables[0] == tables[1]
    _, sites, sensors, times, values = zip(*tables[0], strict=True)
    assert sites == ("plant-7", "plant-7", "")
    assert set(sensors) == {"plant/boiler/temperature"}
    assert abs(datetime.fromisoformat(times[0]).timestamp() - time.time()) < 3600
    assert values == ("21.5", '{"celsius": 22}', "23")


def test_every_client_reads_a_new_site_without_extra_packages(site, centre):
    # With QoS 2 in a persistent session, records have a binary header on the gateway.
    site.run("""
        mosquitto_pub -h gw1 -p 8883 --cafile /etc/sluice/site/ca.pem -u boiler -P PASSWORD \
          -c -i boiler -q 2 -t plant/boiler/temperature -m 22 --repeat 49
    """)
    values = ["21.5", *["22"] * 49]
    arrives(centre, *values)
    expected = [(str(offset), value) for offset, value in enumerate(values)]
    failures = {}
    for command in consumer_commands("127.0.0.1:9092", "plant-7.mqtt", len(values)):
        result = centre.attempt(f"timeout 100 {command}")
        if re.findall(r"plant-7/mqtt/[\w-]{32}/0/(\d+)\s(.*)", result.stdout) != expected:
            failures[command] = result.stdout[-300:] + result.stderr[-1000:]
    assert not failures


# It publishes numbered readings, repeats each until it is acknowledged, and lists those.
PUMP = """
    for ((n = 1; ; n++)); do
      until timeout 10 mosquitto_pub -h gw1 -p 8883 --cafile ca.pem -u pump -P PASSWORD -q 1 \\
        -t plant/pump/shift -m '{"n":'$n',"operator":"Ada"}'; do sleep 0.2; done
      echo $n >> acknowledged; sleep 0.2
    done > /dev/null 2>&1 &
"""


def test_a_card_is_replaced_while_a_sensor_publishes(site, centre, new_gateway, machine):
    guide, sensor = "replace-a-card", machine("gw2")
    add_pump(site)
    site.follow("keep-a-field-from-the-centre", "Redact the field")
    site.follow(guide, "While the old card works")
    shutil.copy(site.home / "plant-7/ca.pem", sensor.home)
    sensor.run(PUMP)
    read = r"sluice consume plant-7.mqtt -e -f '%v\n'"
    centre.wait_for(read, '"n":3,')
    site.close()
    first_on_new_card = len(sensor.run("sleep 2; cat acknowledged").split()) + 1

    card = new_gateway("gw1")
    card.run("systemctl start sluice")
    (card.home / "plant-7").symlink_to(site.home / "plant-7")
    card.follow(guide, "Replace the card")
    centre.wait_for(read, f'"n":{first_on_new_card + 10},')
    arrived = centre.run(read)
    assert "Ada" not in arrived
    for number in range(first_on_new_card, first_on_new_card + 10):
        assert f'{{"n":{number},"operator":null}}' in arrived
    card.follow(guide, "If the gateway sends nothing")
    assert "private" in card.run("sluice site export")
