"""Three secured nodes in memory cgroups of 130 MB, with a bucket and a mirror to a centre."""

import contextlib
import os
import shutil
import signal
import ssl
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from support import memory_cgroup

from . import Broker, binary, devices, free_port, network, registry, run_sluice, wait_until
from .cluster import Cluster, Node
from .kafka import Access, Connection
from .punisher import PunishedNode
from .s3 import Bucket
from .secure import PASSWORD, SecureConnection, secret_file, table

MEMORY_BYTES = 130_000_000
DEVICES = 1000
# The Kafka, HTTP and registry clients log in as this user, and so does the mirror at the centre.
USER = "application"
PROTOCOLS = ("kafka", "mqtt", "http", "schemas")
# Clients that give up sooner keep an emulated node busy with nothing but their handshakes.
LOGIN_SECONDS = 10
# `sluice status` warns of a refusal for five minutes.
HEALTH_SECONDS = 480
SETTINGS = {
    "memory": "130M",
    "mqtt.listen": "off",
    "mqtt.rules": "plant/+/+ -> readings-{1}",
    "auto.create.topics.enable": False,
    "storage.pack": "always",
    "storage.scrub.interval.ms": 10_000,
    "tier.upload.interval": "10s",
    "log.retention.check.interval.ms": 2_000,
}
MIRROR = {
    "name": "hq",
    "site": "plant",
    "topics": ["readings-*", "history-*", "orders-*", "meters-*"],
    "partitions": "preserve",
    "schemas.topics": ["meters-*"],
    "security.protocol": "SASL_SSL",
    "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.username": USER,
    "schemas.username": USER,
}


def why_not() -> str | None:
    """Why this machine cannot run a `FullSite`, or None if it can."""
    return network.why_not() or memory_cgroup.why_not()


class ConfinedNode(PunishedNode):
    """A member whose processes all run in one memory cgroup."""

    def __init__(
        self, directory: Path, index: int, settings: Mapping[str, object], host: str
    ) -> None:
        super().__init__(directory, index, settings, host)
        self._cgroup: Any = None
        self._resident_peak = 0

    def confine(self, stack: contextlib.ExitStack) -> None:
        """Makes the cgroup, which `stack` removes."""
        self._cgroup = memory_cgroup.MemoryCgroup(f"sluice-site-{self.kafka_port}", MEMORY_BYTES)
        stack.callback(self._cgroup.remove)
        self.prefix = [*self._cgroup.prefix(), *self.prefix]
        # A page counts against the cgroup that reads it first, so each node needs an uncached copy.
        self.program = Path(shutil.copy(binary(), self.config_file.with_name("sluice")))
        with self.program.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def send_signal(self, number: signal.Signals) -> int:
        self._record_peak()
        return super().send_signal(number)

    def memory(self) -> dict[str, int]:
        """The peaks in bytes and the OOM kills, over all starts."""
        self._record_peak()
        return {
            "resident": self._resident_peak,
            "cgroup": self._cgroup.peak_bytes(),
            "oom_kills": self._cgroup.oom_kills(),
        }

    def _record_peak(self) -> None:
        # The process may end at any moment.
        with contextlib.suppress(IndexError, OSError):
            if self.is_running():
                self._resident_peak = max(self._resident_peak, self.peak_resident_bytes())


class Login(Access):
    """SASL_SSL with SCRAM, as USER."""

    def __init__(self, authority: Path, ports: Mapping[str, int]) -> None:
        self.context = ssl.create_default_context(cafile=authority)
        self._authority, self._ports = authority, ports

    def address(self, broker: Any, protocol: str = "kafka") -> str:
        return f"{broker.host}:{self._ports[protocol]}"

    def settings(self) -> dict[str, object]:
        return {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self._authority),
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": USER,
            "sasl.password": PASSWORD,
            "socket.connection.setup.timeout.ms": LOGIN_SECONDS * 1000,
            "reconnect.backoff.ms": 200,
            "reconnect.backoff.max.ms": 1000,
        }

    def connect(self, address: str, seconds: float) -> Connection:
        connection = SecureConnection(address, self.context, LOGIN_SECONDS)
        if code := connection.scram(USER, PASSWORD):
            # Not an AssertionError, which the workloads take for a lost connection.
            raise RuntimeError(f"{address} refused the login with error code {code}")
        connection.socket.settimeout(seconds)
        return connection


class FullSite(Cluster):
    """Needs `namespaces`. The centre and the bucket run outside them, and are never disturbed.

    Clients use the listeners of `login`. The test's commands run on a node, whose local socket
    proves that they are the owner's.
    """

    def __init__(self, directory: Path, **options: bool) -> None:
        self._stack, self._is_open = contextlib.ExitStack(), False
        super().__init__(directory, 3, SETTINGS, **options)
        # Certificates and secrets.
        self.files = directory / "files"
        self._directory = directory
        self._ports = {protocol: free_port() for protocol in PROTOCOLS}

    def make_node(self, directory: Path, index: int, settings: dict[str, Any], host: str) -> Node:
        return ConfinedNode(directory, index, settings, host)

    def start(self, *nodes: Node) -> None:
        """The first start also starts the centre and the bucket, and creates the users."""
        if self._is_open:
            return super().start(*nodes)
        self._is_open = True
        self._start_centre_and_bucket()
        for node in self.nodes:
            self._configure(node)
        super().start()
        self._create_users()

    def close(self) -> None:
        with self._stack:
            super().close()

    def cli(
        self, *arguments: object, stdin: str = "", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        assert self.network
        node = self.live()[-1]
        prefix, variables = self.network.prefix(node.index), node.client_variables()
        return run_sluice(*arguments, stdin=stdin, variables=variables, check=check, prefix=prefix)

    def addresses(self, protocol: str) -> list[str]:
        """The secured listeners of all nodes."""
        return [self.login.address(node, protocol) for node in self.nodes]

    def registry(self, broker: Broker) -> registry.Registry:
        """The schema registry of a node or of the centre."""
        address = self.login.address(broker, "schemas")
        return registry.Registry(address, (USER, PASSWORD), self.login.context)

    def assert_within_memory(self) -> None:
        """Prints the peaks of all nodes."""
        for node in self.nodes:
            memory = node.memory()
            print(f"{node}: {memory}", flush=True)
            assert memory["oom_kills"] == 0 and 0 < memory["resident"] < MEMORY_BYTES, memory

    def wait_until_healthy(self) -> None:
        """Waits until `sluice status` succeeds on every node."""
        reports: list[str] = []

        def is_healthy() -> bool:
            time.sleep(2)
            results = (node.cli("status", check=False) for node in self.nodes)
            reports[:] = [one.stdout + one.stderr for one in results if one.returncode]
            return not reports

        try:
            wait_until(is_healthy, "a healthy status", HEALTH_SECONDS)
        except TimeoutError as error:
            raise TimeoutError("\n".join([str(error), *reports])) from None

    def _start_centre_and_bucket(self) -> None:
        assert self.network
        host = self.network.address(network.CLIENTS)
        hosts = [f"--host={one}" for one in (host, *(node.host for node in self.nodes))]
        run_sluice("tls", "init", self.files, *hosts)
        self.login = Login(self.files / "ca.pem", self._ports)
        self.centre = Broker(self._directory / "centre", {"mqtt.listen": "off"}, host=host)
        self.centre.settings["super.users"] = f"User:{USER}"
        self._add_listeners(self.centre, "kafka", "schemas")
        self._stack.enter_context(self.centre)
        self.centre.cli("user", "create", USER, stdin=PASSWORD + "\n")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.files / "gateway.pem", self.files / "gateway.key")
        self.bucket = self._stack.enter_context(Bucket(self.files, tls=context, host=host))

    def _add_listeners(self, broker: Broker, *protocols: str) -> None:
        broker.settings["schemas.listen"] = f"127.0.0.1:{free_port()}"
        for protocol in protocols:
            keys = {
                "name": protocol,
                "protocol": protocol,
                "listen": self.login.address(broker, protocol),
                "authentication": "sasl",
                "tls.certificate": self.files / "gateway.pem",
                "tls.key": self.files / "gateway.key",
            }
            broker.tables += table("listener", keys)

    def _configure(self, node: Node) -> None:
        authority = str(self.files / "ca.pem")
        password = secret_file(self.files / "password", PASSWORD)
        node.settings = self.bucket.settings | node.settings | {"tier.ssl.ca.location": authority}
        self._add_listeners(node, *PROTOCOLS)
        keys = {
            "bootstrap": self.login.address(self.centre),
            "ssl.ca.location": authority,
            "sasl.password.file": password,
            "schemas.url": self.registry(self.centre).url,
            "schemas.password.file": password,
        }
        # Each workload deletes its redaction when it ends.
        node.settings["tier.unredacted"] = keys["unredacted"] = ["*"]
        node.tables += table("mirror", MIRROR | keys)
        node.confine(self._stack)

    def _create_users(self) -> None:
        wait_until(
            lambda: self.nodes[-1].admin_json("/cluster")["protocol_version"] >= 3,
            "the newest protocol version",
        )
        self.cli("user", "create", USER, stdin=PASSWORD + "\n")
        users = secret_file(self.files / "devices", devices.password_file(DEVICES))
        self.cli("user", "import", users)
        self.cli("acl", "create", "--user=*", "--allow=write", "--mqtt=plant/+/%u")
        resources = ["--topic=*", "--group=*", "--transactional-id=*"]
        self.cli("acl", "create", f"--user={USER}", "--allow=all", *resources)

        def is_allowed(node: Broker) -> bool:
            status, _ = self.registry(node).send("GET", "/subjects/absent/versions")
            return status == 404

        # As in Kafka, the response does not wait for the other nodes.
        wait_until(lambda: all(map(is_allowed, self.nodes)), "the ACLs on every node")
