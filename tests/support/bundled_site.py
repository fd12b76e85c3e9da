"""A site whose gateways run from bundles, each with an /etc of its own. Needs root."""

import contextlib
import json
import secrets
import socket
import ssl
from pathlib import Path
from typing import Any, Self

from .broker import Broker
from .command import run_sluice
from .loop_disk import UNSHARE_MOUNTS
from .mqtt_client import Client, connect_packet
from .orders import MEMORY, Operator
from .producers import deliver
from .secure import secret_file, table
from .waiting import PATIENCE_SECONDS, wait_until

MQTT_TLS_PORT = 8883


class Gateway(Broker):
    """A bundle's ports are fixed, so the machine's files serve them at its own loopback address."""

    def __init__(self, directory: Path, host: str) -> None:
        super().__init__(directory, {"memory": MEMORY}, host=host)
        self.name = directory.name
        self.root = directory / "root"
        self.etc = self.root / "etc/sluice"
        (self.etc / "conf.d").mkdir(parents=True)
        self.config_file = self.etc / "sluice.toml"
        script = 'mount --bind "$0" /etc && exec "$@"'
        self.prefix = [*UNSHARE_MOUNTS, "sh", "-c", script, str(self.root / "etc")]
        for protocol, port in (("kafka", 9093), ("mqtt", MQTT_TLS_PORT)):
            keys = {
                "name": f"{protocol}-tls",
                "protocol": protocol,
                "listen": f"{host}:{port}",
                "authentication": "sasl",
                "tls.certificate": "/etc/sluice/site/gateway.pem",
                "tls.key": "/etc/sluice/site/gateway.key",
            }
            self.tables += table("listener", keys)

    def _setting_flags(self) -> list[str]:
        self.write_config()
        return []

    def join(self, bundle: Path) -> None:
        """Installs a bundle, as a visitor would."""
        self.write_config()
        run_sluice("site", "join", bundle, "--root", self.root)

    def _secure(self, plain: socket.socket) -> ssl.SSLSocket:
        context = ssl.create_default_context(cafile=self.etc / "site/ca.pem")
        return context.wrap_socket(plain, server_hostname=self.name)

    def certificate(self) -> bytes | None:
        """The certificate that a sensor sees."""
        address = (self.host, MQTT_TLS_PORT)
        with self._secure(socket.create_connection(address, PATIENCE_SECONDS)) as secured:
            return secured.getpeercert(binary_form=True)

    def admits(self, user: str, password: str) -> bool:
        """Whether a sensor can log in."""
        client = Client(MQTT_TLS_PORT, host=self.host, connect=False)
        with self._secure(client.socket) as client.socket:
            client.send(connect_packet(user, user=user, password=password))
            return bool(client.receive()[2][1] == 0)


class BundledSite(contextlib.ExitStack):
    """`with` installs and starts the gateways. `flags` are those of its first `site init`."""

    def __init__(
        self,
        operator: Operator,
        name: str,
        *flags: object,
        count: int = 1,
        takes_orders: bool = True,
    ) -> None:
        super().__init__()
        self.operator = operator
        self.name = name
        self.directory = operator.directory / name
        self.readings: list[str] = []
        network = f"127.{secrets.randbelow(200) + 20}.{secrets.randbelow(256)}"
        self.gateways = [
            Gateway(operator.directory / f"machines/{name}/gw{number}", f"{network}.{number}")
            for number in range(1, count + 1)
        ]
        self.witnesses: list[Gateway] = []
        nodes = ",".join(f"{gateway.name}={gateway.host}" for gateway in self.gateways)
        keys = ("--fleet-key", ",".join(operator.public_keys)) if takes_orders else ()
        self.init("--nodes", nodes, *keys, *flags)
        if takes_orders:
            (self.directory / "settings.toml").write_text('fleet.interval = "1s"\n')
        self.edit("mirror.toml", '"5m"', '"3s"\nlinger.ms = 10')
        if count > 1:
            for gateway in self.gateways:
                gateway.flags = ["--rpc-listen", f"{gateway.host}:33145"]

    def add_witness(self) -> None:
        """Before the start of a site with two gateways."""
        first = self.gateways[0]
        witness = Gateway(first.root.parent.with_name("panel"), first.host + "0")
        witness.tables = ""
        witness.flags = ["--rpc-listen", f"{witness.host}:33145"]
        self.witnesses.append(witness)
        self.init("--witness", f"{witness.name}={witness.host}")

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as started:
            for gateway in self.gateways + self.witnesses:
                gateway.join(self.bundle(gateway))
                started.push(gateway).spawn()
            for gateway in self.gateways:
                assert gateway.wait_until_serving() is None, gateway.log()
            wait_until(lambda: len(self.listed()) == len(self.gateways), "the status records")
            self.push(started.pop_all())
        return self

    def bundle(self, gateway: Gateway) -> Path:
        """The current bundle of a gateway."""
        return self.directory / f"{gateway.name}.tar"

    def init(self, *flags: object) -> None:
        """Makes new bundles."""
        run_sluice("site", "init", self.directory, *flags)

    def edit(self, name: str, old: str, new: str) -> None:
        """Changes a file of the site's directory, and makes new bundles."""
        file = self.directory / name
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))
        self.init()

    def send(self, *flags: object, key: Path | None = None) -> tuple[set[str], str]:
        """Runs `fleet join`, and returns the states of the gateways with all details."""
        arguments = ("join", self.directory, "--output=json", *flags)
        result = self.operator.run(*arguments, key=key, check=False)
        assert result.stdout, result.stderr
        rows = json.loads(result.stdout)
        states = {row["state"] for row in rows}
        has_succeeded = states != {"offline"} and states <= {"stored", "proven", "offline"}
        assert (result.returncode == 0) == has_succeeded, result
        return states, "\n".join(line for row in rows for line in row["details"])

    def renew(self, *flags: object) -> set[str]:
        """Makes new bundles with these flags, sends them, and returns the gateways' states."""
        self.init(*flags)
        return self.send()[0]

    def listed(self, field: str = "renewal") -> list[Any]:
        """A field of each gateway in `fleet status`."""
        return [row[field] for row in self.operator.status() if row["site"] == self.name]

    def wait_until_listed(self, state: str) -> None:
        """Waits until `fleet status` shows every gateway in this state of renewal."""
        expected = [state] * len(self.gateways)
        wait_until(lambda: self.listed() == expected, f"{self.name} to be {state}")

    def forwards(self) -> None:
        """Sends a reading, and waits until the centre has each one exactly once."""
        self.readings.append(secrets.token_hex(4))
        deliver(self.gateways[0], "raw", self.readings[-1:])
        command = ("consume", f"{self.name}.raw", "-e", "-f", "%v\n")

        def arrived() -> list[str]:
            centre = self.operator.centre.bootstrap
            return run_sluice(*command, "--brokers", centre, check=False).stdout.split()

        wait_until(lambda: self.readings[-1] in arrived(), "the reading at the centre")
        assert arrived() == self.readings


def password_flags(operator: Operator, password: str) -> tuple[object, ...]:
    """The flags of `site init` for a password at the centre."""
    return "--centre-password-file", secret_file(operator.directory / "password", password)


def set_password(centre: Any, user: str, password: str) -> None:
    """Creates a user at the centre, or changes its password."""
    run_sluice("user", "create", user, "--brokers", centre.bootstrap, stdin=password + "\n")


def admit(centre: Any, user: str, password: str, site: str) -> None:
    """Gives a user the rights of a site."""
    set_password(centre, user, password)
    allow = ("acl", "create", "--brokers", centre.bootstrap, "--user", user, "--allow")
    run_sluice(*allow, "create,write,read", "--topic", f"{site}.", "--prefixed")
    run_sluice(*allow, "create,write", "--topic", "sluice-fleet")
