"""The guide to Sluice as the centre, on four servers and the gateway of one of its twenty sites."""

import re
import shutil
from pathlib import Path

import pytest

from support.guide import blocks, guides
from support.guide_site import publish
from support.guide_start import ALLOW, CREATE_USER, JOIN
from support.installed import TESTS, require
from support.metrics import Metrics

GUIDE = "run-a-centre"
READ = r"sluice consume plant-7.mqtt -e -f '%v\n' --profile centre.toml"


def provide_kafka_tool(machine):
    require("java", "kafka")
    java = Path(shutil.which("java")).resolve()
    libraries = TESTS / ".cache/kafka/libs/*"
    options = f"-cp '{libraries}' -Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
    tool = "org.apache.kafka.tools.ConfigCommand"
    machine.provide("kafka-configs.sh", f'exec {java} {options} {tool} "$@"')


def scrape(machine, hubs):
    login = '--cacert centre/ca.pem -u "prometheus:$(cat prometheus.password)"'
    urls = " ".join(f"https://{hub.name}:9645/metrics" for hub in hubs)
    return Metrics(machine.run(f"curl -sf {login} {urls}"))


@pytest.mark.timeout(900)
def test_a_centre_is_set_up_for_twenty_sites_grows_and_shrinks(hubs, machine):
    first, second, third, fourth = hubs
    # The gateway also stands for the administrator's own machine.
    own = gateway = machine("gw1")

    def on_hub(hub, heading):
        hub.follow(GUIDE, heading, replace={first.name: hub.name})

    own.follow(GUIDE, "Make the bundles")
    for hub in hubs:
        (hub.home / "centre").symlink_to(own.home / "centre")
    for hub in (first, second, third):
        on_hub(hub, "Install a node")
    second.follow(GUIDE, "Create the administrator")
    own.run("echo PASSWORD | tee admin.password > prometheus.password")
    own.follow(GUIDE, "Add the sites")
    provide_kafka_tool(own)
    own.follow(GUIDE, "Set quotas")

    gateway.step(JOIN)
    gateway.run("sluice doctor --ready --wait 1m")
    gateway.step(CREATE_USER)
    gateway.step(ALLOW)
    publish(gateway, "21.5")
    own.wait_for(READ, r"\A21.5\n\Z")
    own.follow(GUIDE, "Monitor it")

    as_site = "--profile centre.toml --username plant-1 --password-file plant-1/centre.password"
    refused = own.attempt(f"sluice topic create plant-1.all -p 101 {as_site} 2>&1")
    assert "limited to 100 partitions" in refused.stdout
    own.run(f"head -c 2100000 /dev/urandom | base64 -w 10000 | sluice produce plant-1.a {as_site}")
    metrics = scrape(own, hubs[:3])
    assert metrics.total("sluice_user_throttled_milliseconds_total", user="plant-1") > 0
    assert metrics.total("sluice_topic_produced_records_total", topic="plant-7.mqtt") == 1
    queried = re.findall(r"sluice_\w+", Path(TESTS.parent, guides()[GUIDE]).read_text())
    assert set(queried) <= set(metrics.types)
    [job] = blocks(guides()[GUIDE], "yaml")
    assert re.findall(r'"(\S+):9645"', job.text) == [hub.name for hub in hubs[:3]]

    own.follow(GUIDE, "Add a node")
    on_hub(fourth, "Install a node")
    first.follow(GUIDE, "Retire a node")
    third.close()
    own.follow(GUIDE, "Update the bundles")
    for hub in (first, second, fourth):
        on_hub(hub, "Update the other nodes")
    assert re.findall(r"hub(\d)\S*:33145", first.run("sluice cluster members")) == ["1", "2", "4"]
    publish(gateway, "22")
    own.wait_for(READ, r"\A21.5\n22\n\Z")
