"""Runs a gateway with every feature in use and collects what it shows to programs."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import stored_services

from support import Broker, Metrics, binary, environment, run_sluice, stored, wait_until
from support.cluster import Cluster
from support.kafka import Connection
from support.two_gateways import wait_for_health

BROKER_RESOURCE = 4
BRIDGE = """
[[mqtt.bridge]]
name = "plant"
address = "mqtt://127.0.0.1:{port}"
filters = ["plant/#"]
"""
ROUTES = [
    "GET /healthz",
    "GET /readyz",
    "GET /metrics",
    "GET /mqtt",
    "GET /mirrors",
    "POST /mirrors/headquarters/pause",
    "POST /mirrors/headquarters/resume",
    "POST /mirrors/unknown/pause",
    "GET /mirrors/headquarters/pause",
    "POST /mirrors/unknown/retry",
    "GET /config",
    "GET /cluster",
    "GET /transforms",
    "GET /transforms/copy/logs",
    "POST /transforms/copy/pause",
    "POST /transforms/copy/resume",
    "POST /transforms/held/delete",
    "POST /transforms/unknown/pause",
]
# Each is run with `--output json`, in this order.
JSON_COMMANDS = [
    "cluster info",
    "topic create scratch --partitions 2",
    "topic alter scratch --set retention.ms=86400000",
    "topic alter scratch --delete retention.ms --partitions 3",
    "produce scratch --partition 0",
    "topic list",
    "topic describe orders",
    "topic describe orders scratch",
    "group list",
    "group describe billing",
    "group seek idle --to start --topics scratch",
    "group seek idle --to end",
    "group describe billing idle",
    "group delete idle",
    "topic trim scratch --offset end",
    "topic delete scratch",
    "mirror list",
    "mirror status",
    "mqtt status",
    "transform list",
    "user list",
    "acl list",
    "fleet status",
    "config show",
    "status",
]
# The same for a cluster of three nodes.
CLUSTER_ROUTES = [
    "GET /cluster",
    "GET /cluster/moves",
    "GET /cluster/recovery",
    "POST /cluster/rebalance",
    "GET /cluster/rebalance",
    "POST /cluster/nodes/2/lead/orders",
    "POST /cluster/nodes/2/lead/orders/0",
    "POST /cluster/nodes/3/drain",
    "POST /cluster/nodes/3/undrain",
    "POST /cluster/nodes/9/remove",
]
CLUSTER_COMMANDS = [
    "cluster members",
    "cluster health",
    "cluster moves",
    "cluster transfer orders --to 1",
    "cluster rebalance",
]
# Labels whose values come from a fixed set, so that dashboards and alerts select by them.
ENUMERATED_LABELS = ("budget", "outcome", "qos")
JSON_TYPES = {
    dict: "object",
    list: "array",
    str: "string",
    bool: "boolean",
    int: "number",
    float: "number",
    type(None): "null",
}


def observe(directory: Path) -> dict[str, Any]:
    """The sections of the interface that only a running broker shows."""
    with ExitStack() as stack:
        central = stack.enter_context(stored.central_broker(directory))
        central.cli("produce", "commands", stdin="open\n")
        gateway = stored.gateway_broker(directory, 2, central.bootstrap)
        gateway.tables = gateway.tables.replace(
            "linger.ms = 0", 'linger.ms = 0\nstatus.interval = "1s"'
        )
        gateway.tables += BRIDGE.format(port=central.mqtt_port)
        stored_services.add_listener(gateway)
        stack.enter_context(gateway)
        _use_every_feature(gateway, stack)

        wait_until(lambda: "plant-7" in _fleet_status(central), "a status record")

        fields = {}
        for command in JSON_COMMANDS:
            broker = central if command == "fleet status" else gateway
            # The exit code of `status` depends on the machine.
            arguments, check = [*command.split(), "--output", "json"], command != "status"
            result = broker.cli(*arguments, stdin="one\n", check=check)
            fields[f"sluice {command}"] = _fields(result.stdout)
        fields["sluice consume orders"] = _fields(gateway.cli("consume", "orders", "-e").stdout)
        metrics = _metrics(gateway.metrics())
        routes = {}
        for route in ROUTES:
            routes[route], body = gateway.admin(*route.split())
            if routes[route] == 200 and body.startswith("{"):
                fields[route] = _fields(body)
        with Connection(gateway.bootstrap) as kafka:
            apis = kafka.ask("ApiVersions", 0).api_keys
            topic_configs = stored.configs(kafka, stored.TOPIC_RESOURCE, "orders")
            broker_configs = stored.configs(kafka, BROKER_RESOURCE, "1")
    demo = run_sluice("demo", "--seconds", 3, "--rate", 20, "--output", "json")
    fields["sluice demo"] = _fields(demo.stdout)
    with Cluster(directory / "cluster") as cluster:
        cluster.create_topic("orders")
        node = cluster.nodes[0]
        wait_for_health(node, healthy=True)
        metrics = _metrics(node.metrics()) | metrics
        for command in CLUSTER_COMMANDS:
            result = node.cli(*command.split(), "--output", "json")
            fields[f"sluice {command}"] = _fields(result.stdout)
        for route in CLUSTER_ROUTES:
            name = f"{route} in a cluster"
            routes[name], body = node.admin(*route.split())
            if routes[name] == 200 and body.startswith("{"):
                fields[name] = _fields(body)
    return {
        "routes": routes,
        "json_fields": fields,
        "metrics": metrics,
        "kafka_apis": {str(api.api_key): [api.min_version, api.max_version] for api in apis},
        "topic_configs": sorted(config.name for config in topic_configs),
        "broker_configs": sorted(config.name for config in broker_configs),
    }


def _fleet_status(central: Broker) -> str:
    return central.cli("fleet", "status", check=False).stdout


def _use_every_feature(gateway: Broker, stack: ExitStack) -> None:
    """Gives each list in the JSON output an element, and each metric a sample."""
    gateway.cli("topic", "create", "orders", "--config", "retention.ms=86400000")
    gateway.cli("produce", "orders", "--key", "k", "--header", "unit=celsius", stdin="text\n")
    subprocess.run(
        [binary(), "produce", "orders", "--quiet", "--format", r"%k %h %v\n"],
        input=b"\xff \xfe=\xfd \xfc\n",
        env=environment(gateway.client_variables()),
        check=True,
    )
    gateway.cli("produce", "sensors.heat", stdin="21.5\n")
    stored_services.write(gateway)
    member = subprocess.Popen(
        [binary(), "consume", "orders", "--group", "billing"],
        env=environment(gateway.client_variables()),
        stdout=subprocess.DEVNULL,
    )
    stack.enter_context(member)
    stack.callback(member.kill)
    subscriber = stack.enter_context(closing(stored.mqtt(gateway, "worker", clean=False)))
    subscriber.subscribe(1, ("$share/workers/jobs/#", 1))
    stored.publish(gateway, "status/pump", "on", retain=True)

    def has_mirrored() -> bool:
        status = stored.mirror_status(gateway, "headquarters")
        return bool(status.get("records") and status.get("downlink", {}).get("records"))

    wait_until(has_mirrored, "a record in each direction of the mirror")
    wait_until(lambda: gateway.metrics().total("sluice_mqtt_bridge_up"), "the bridge")
    with Connection(gateway.bootstrap) as kafka:
        wait_until(lambda: stored.is_group_loaded(kafka, "billing"), "the group coordinator")
        wait_until(lambda: stored.committed(kafka, "billing"), "a commit of the consumer")


def _fields(output: str) -> dict[str, str]:
    """The type at each path of one or more JSON documents; "null" if only null was seen."""
    fields: dict[str, str] = {}
    while output := output.lstrip():
        document, end = json.JSONDecoder().raw_decode(output)
        output = output[end:]
        for path, kind in _walk("$", document):
            if fields.get(path, "null") == "null":
                fields[path] = kind
    return dict(sorted(fields.items()))


def _walk(path: str, value: Any) -> Iterator[tuple[str, str]]:
    yield path, JSON_TYPES[type(value)]
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _walk(f"{path}.{name}", item)
    elif isinstance(value, list):
        for item in value:
            yield from _walk(f"{path}[]", item)


def _metrics(scrape: Metrics) -> dict[str, Any]:
    """The type and the labels of each series name, with the values of enumerated labels."""
    metrics: dict[str, Any] = {}
    for name, labels, _ in sorted(scrape.samples, key=lambda sample: sample.name):
        kind = scrape.types.get(name) or scrape.types[name.rpartition("_")[0]]
        known = metrics.setdefault(name, {"type": kind, "labels": {}})["labels"]
        for label, value in labels.items():
            values = known.setdefault(label, [])
            if label in ENUMERATED_LABELS:
                known[label] = sorted({*values, value})
    return metrics
