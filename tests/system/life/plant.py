"""The gateways of a site, with their centre, MQTT broker and bucket, on loopback."""

import contextlib
import json
import shutil
import subprocess
import time

from life.books import Violation
from life.growth import cpu_milliseconds
from support import Broker, binary, run_sluice, wait_until
from support.cluster import Cluster
from support.forwarding import LimitedBroker
from support.punisher import PunishedNode
from support.relay import Relay
from support.s3 import Bucket
from support.secure import table
from support.tiered import CONFIGS, SEGMENT_BYTES
from support.timeline import DAY, Timeline
from support.two_gateways import Witness

LAYOUTS = ONE, WITNESSED, THREE = "one", "witnessed", "three"
# An MQTT sensor writes the first, and Kafka producers the others. The last is tiered.
TOPICS = ALARMS, METERS, HISTORY = "alarms", "meters", "history"
PARTITIONS = {ALARMS: 1, METERS: 2, HISTORY: 1}
RETENTION_SECONDS = {ALARMS: 3 * DAY, METERS: 3 * DAY, HISTORY: 90 * DAY}
# By input topic: the name of a transform and of its output.
COPIES = {METERS: "copy-meters", HISTORY: "copy-history"}
MIRROR, BRIDGE = "hq", "cloud"
SETTINGS = {
    "mqtt.rules": f"plant/{ALARMS} -> {ALARMS}",
    "mqtt.publish.rules": f"{METERS} -> plant/{METERS}; {HISTORY} -> plant/{HISTORY}",
    "auto.create.topics.enable": False,
    "log.retention.check.interval.ms": 500,
    "storage.scrub.interval.ms": 20_000,
    "storage.pack": "off",
    "tier.unredacted": [HISTORY],
}
# At 130 MB, the code of a build without optimisation alone causes a warning.
AMPLE_MEMORY_BYTES = 400_000_000


def places(topics=TOPICS):
    return [(topic, partition) for topic in topics for partition in range(PARTITIONS[topic])]


def copy_directory(source, target):
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


class Machine(PunishedNode):
    """A broker on the site's timeline."""

    def __init__(self, timeline, directory, settings, index=0):
        super().__init__(directory, index, settings, "127.0.0.1")
        self.node_id, self.timeline = None, timeline
        self.start_cpu_milliseconds = None
        # SIGHUP then reloads.
        self.prefix.append("nohup")

    def __repr__(self):
        return self.config_file.parent.name

    def spawn(self, *flags, variables=None):
        super().spawn(*flags, variables=self.timeline.environment(self.clock) | (variables or {}))

    def cli(self, *arguments, check=True):
        variables = self.client_variables() | self.timeline.environment()
        return run_sluice(*arguments, variables=variables, check=check)


class WitnessMachine(Witness, Machine):
    pass


class Plant(Cluster):
    """`settings` and `tables` are the owner's configuration. A node reads it when it starts."""

    def __init__(self, directory, layout, memory_bytes=AMPLE_MEMORY_BYTES):
        self.directory, self.layout, self.timeline = directory, layout, Timeline(directory)
        self.stack = contextlib.ExitStack()
        # The node that stays off, if any.
        self.dead = None
        super().__init__(directory, 1 if layout == ONE else 3)
        if layout == ONE:
            self.nodes[0].seeds = []
        self.gateways = [node for node in self.nodes if not isinstance(node, Witness)]
        self.bootstrap = ",".join(node.bootstrap for node in self.gateways)
        self.centre = Machine(self.timeline, directory / "centre", {"log.retention.ms": -1})
        self.uplink = Relay(self.centre.bootstrap)
        self.stack.callback(self.uplink.close)
        self.centre.settings["kafka.advertise"] = self.uplink.bootstrap
        self.cloud = self.stack.enter_context(LimitedBroker(speaks_5=True))
        self.bucket = self.make_bucket()
        self.memory_bytes = memory_bytes
        self.settings = self.bucket.settings | SETTINGS | {"memory": str(memory_bytes)}
        self.tables = self._tables()
        if b"--site-files-dir" in subprocess.check_output([binary(), "start", "--help"]):
            self.settings["site.files.dir"] = str(directory / "site-files")
        else:
            # Release 0.2.0 has no redactions either.
            del self.settings["tier.unredacted"]
            for keys in self.tables.values():
                keys.pop("unredacted", None)

    def make_node(self, directory, index, settings, host):
        kind = WitnessMachine if (self.layout, index) == (WITNESSED, 2) else Machine
        return kind(self.timeline, directory, settings, index)

    def make_bucket(self):
        bucket = self.stack.enter_context(Bucket(self.directory))
        bucket.now = self.timeline.now
        return bucket

    def _tables(self):
        mirror = {"bootstrap": self.uplink.bootstrap, "topics": TOPICS, "site": "plant"}
        bridge = {"address": f"mqtt://127.0.0.1:{self.cloud.port}"}
        copy = {"builtin": "keep", "var.FIELDS": "number"}
        # `keep` is a redaction, and the destinations are meant to get its inputs.
        mirror["unredacted"] = bridge["unredacted"] = list(COPIES)
        return {
            ("mirror", MIRROR): mirror | {"partitions": "preserve", "linger.ms": 20},
            ("mqtt.bridge", BRIDGE): bridge | {"forward": [f"plant/{one}" for one in TOPICS]},
            **{
                ("transform", name): copy | {"input.topic": topic, "output.topics": [name]}
                for topic, name in COPIES.items()
            },
        }

    def __enter__(self):
        try:
            self.stack.enter_context(self.centre)
            self.start()
            self._create_topics()
        except BaseException:
            self.close()
            raise
        return self

    def close(self):
        with self.stack:
            super().close()

    def _create_topics(self):
        if self.layout != ONE:
            self.wait_until_whole()
        for topic, name in COPIES.items():
            self._create(name, PARTITIONS[topic], {"retention.ms": 90 * DAY * 1000})
        for topic in TOPICS:
            configs = {"retention.ms": RETENTION_SECONDS[topic] * 1000}
            self._create(topic, PARTITIONS[topic], configs | (CONFIGS if topic == HISTORY else {}))

    def _create(self, topic, partitions, configs):
        configs = configs | {"segment.bytes": SEGMENT_BYTES}
        flags = [f"--config={key}={value}" for key, value in configs.items()]
        self.cli("topic", "create", topic, "--partitions", partitions, *flags)

    def wait_until_whole(self):
        def is_whole(node):
            cluster = node.admin_json("/cluster")
            is_formed = len(cluster["members"]) == 3 and cluster["protocol_version"] >= 3
            return is_formed and not cluster["health"]["problems"]

        wait_until(lambda: all(map(is_whole, self.gateways)), "the cluster to be whole")

    def living(self):
        """All nodes that should run, a witness too."""
        return self.others(self.dead)

    def live(self):
        return [node for node in super().live() if node in self.gateways]

    def configure(self, node):
        node.settings |= self.settings
        if node not in self.gateways:
            node.settings["shards"] = 1
        tables = self.tables.items()
        node.tables = "".join(table(kind, {"name": name} | keys) for (kind, name), keys in tables)
        return node.write_config()

    def start(self, *nodes):
        nodes = nodes or [node for node in self.living() if not node.is_running()]
        for node in nodes:
            self.configure(node)
            node.spawn()
        for node in nodes:
            wait_until(lambda one=node: not one.is_running() or one.is_ready(), f"{node} to start")
            self.check_running(node)
            node.start_cpu_milliseconds = cpu_milliseconds(node)

    def check_running(self, *nodes):
        for node in nodes or self.living():
            if not node.is_running():
                raise Violation(f"flow: {node} has exited with {node.process.returncode}")

    def skip(self, seconds):
        """No request to the centre stays in transit for so long that its producer expires."""
        must_drain = seconds > DAY / 2 and not self.uplink.is_cut
        if must_drain:
            self.uplink.cut()
            # The centre handles what it has already received.
            time.sleep(0.5)
        self.timeline.skip(seconds)
        if must_drain:
            self.uplink.mend()

    def restart(self):
        """Puts the configuration in force, one node at a time."""
        for node in self.living():
            node.stop()
            self.start(node)

    def cli(self, *arguments, check=True):
        return self.live()[0].cli(*arguments, check=check)

    @contextlib.contextmanager
    def spare(self, name, settings=None):
        """Another machine with the site's bucket and no other uplink. It is not started."""
        machine = Machine(self.timeline, self.directory / name, self.settings | (settings or {}))
        machine.log_file.touch()
        with contextlib.ExitStack() as stack:
            stack.push(machine)
            yield machine
        shutil.rmtree(self.directory / name)


def losses(node: Broker):
    """The rows of `sluice losses`. A release without that list has listed nothing."""
    status, body = node.admin("GET", "/losses")
    assert status in (200, 404), f"/losses of {node}: {status} {body}"
    return json.loads(body)["losses"] if status == 200 else []


def warnings(node: Broker):
    """The findings that keep a node's verdict from being well, each as one line."""
    verdict = node.admin_json("/status")
    found = [one for one in verdict["checks"] if one["status"] in ("warning", "failed")]
    if bool(found) == (verdict["status"] == "ok"):
        raise Violation(f"verdict: it contradicts its own checks: {verdict}")
    return [f"{one['name']}: {one['detail']} -> {one['advice']}" for one in found]
