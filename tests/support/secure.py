"""A broker with a secured listener of every kind, and clients that log in to it."""

import base64
import hashlib
import hmac
import http.client
import json
import os
import ssl
import struct

from support.mirror_tables import DESTINATION
from support.mqtt5_client import Client5, connect5_packet, take_properties
from support.mqtt_client import CONNACK, Client, packet, string

from . import PATIENCE_SECONDS, Broker, free_port, run_sluice, wait_until
from .cluster import Cluster, Node
from .kafka import Connection, OwnerConnection, checked

PASSWORD = "correct horse"
AUDIT = "__sluice_audit"
SASL_HANDSHAKE, SASL_AUTHENTICATE = 17, 36
HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}

# Of the password `secret`, by libargon2 with Mosquitto's parameters.
LARGE_ARGON2 = (
    "$argon2id$v=19$m=47104,t=1,p=1$"
    "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+Pw$"
    "jN8KVtBuy9rOg+xx4HEO7K//Ei2hf4aegEDgCD4okj4rugUys2dVUsAyHcBFDFrGlWl198NIEs4dtHiTXPgqvA"
)

# Of the password `secret`: two from mosquitto_passwd, one from libargon2.
MOSQUITTO_HASHES = {
    "sha512": "$6$0SeYCBiWbexRpVkw$"
    "m0CXtT0Yc+lirxRQ2CNjwKb7B9DJlaKpwlL4CkV1uYa17E2qwmUtxtywHTtxyAIKEpDE/TJO6xi3T5zayRy8VA==",
    "pbkdf2": "$7$101$DM9mUY9MxETFbE9L$"
    "u5mhdW3rLHD4MuOPtK6ZDFxFfPzuFLuxrUvg3IdFV8U6dwLbJ3oZ4vhEkOO8dq6q0PL2nUn4JD63SeeFdvwxcg==",
    "argon2id": "$argon2id$v=19$m=64,t=2,p=2$c2FsdCBvZiB0ZXN0$"
    "m+u24oEWJDunc38FApIWOGLgWkXq2XQDf/B97zCSUnA",
}

# Name: protocol, authentication, TLS.
LISTENERS = {
    "scram": ("kafka", "sasl", False),
    "sasl": ("kafka", "sasl", True),
    "mtls": ("kafka", "mtls", True),
    "mqtt": ("mqtt", "sasl", True),
    "mqtt-mtls": ("mqtt", "mtls", True),
    "websocket": ("mqtt-websocket", "sasl", True),
    "admin": ("admin", "sasl", True),
    "admin-mtls": ("admin", "mtls", True),
    "http": ("http", "sasl", True),
    "http-mtls": ("http", "mtls", True),
}


def table(kind, keys):
    """A TOML table such as [[listener]]. A mirror gets `site` and `target` if it lacks them."""
    if kind == "mirror":
        keys = keys | {key: value for key, value in DESTINATION.items() if key not in keys}
    lines = (f"{key} = {json.dumps(value, default=str)}\n" for key, value in keys.items())
    return f"[[{kind}]]\n" + "".join(lines)


def secret_file(path, text):
    path.touch(0o600)
    path.write_text(text + "\n")
    return path


class Site(Broker):
    """`root` is a super user. The users `root` and `ada` have client certificates."""

    def __init__(self, directory, settings=None, tables="", **options):
        settings = {"super.users": "User:root", **(settings or {})}
        super().__init__(directory, settings, tables, **options)
        self.tls = directory / "tls"
        run_sluice("tls", "init", self.tls, "--client", "root", "--client", "ada")
        self.authority = self.tls / "ca.pem"
        self.password_file = secret_file(directory / "password", PASSWORD)
        self.ports = {name: free_port() for name in LISTENERS}
        for name, (protocol, authentication, has_tls) in LISTENERS.items():
            keys = {"name": name, "protocol": protocol, "listen": self.address(name)}
            keys["authentication"] = authentication
            if has_tls:
                keys["tls.certificate"] = self.tls / "gateway.pem"
                keys["tls.key"] = self.tls / "gateway.key"
            if authentication == "mtls":
                keys["tls.client.ca"] = self.authority
            self.tables += table("listener", keys)

    def address(self, listener):
        return f"127.0.0.1:{self.ports[listener]}"

    def add_user(self, name, password=PASSWORD):
        self.cli("user", "create", name, stdin=password + "\n")

    def allow(self, user, operations, *resources):
        self.cli("acl", "create", "--user", user, "--allow", operations, *resources)

    def certificate(self, user):
        return self.tls / f"clients/{user}.pem", self.tls / f"clients/{user}.key"

    def context(self, certified=None):
        context = ssl.create_default_context(cafile=self.authority)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        if certified:
            context.load_cert_chain(*self.certificate(certified))
        return context

    def kafka(self, user):
        """A connection over SASL_SSL that has logged in."""
        connection = SecureConnection(self.address("sasl"), self.context())
        assert connection.scram(user, PASSWORD) == 0
        return connection

    def https(self, method, path, user=None, password=PASSWORD, certified=None):
        """The status of a request to a secured admin listener."""
        port = self.ports["admin-mtls" if certified else "admin"]
        connection = http.client.HTTPSConnection(
            self.host, port, timeout=PATIENCE_SECONDS, context=self.context(certified)
        )
        login = base64.b64encode(f"{user}:{password}".encode()).decode()
        try:
            connection.request(
                method, path, headers={"Authorization": f"Basic {login}"} if user else {}
            )
            return connection.getresponse().status
        finally:
            connection.close()

    def audit(self):
        """All records of the audit trail."""
        with OwnerConnection(self.bootstrap) as operator:
            operator.ask("Metadata", 4, topics=[{"name": AUDIT}], allow_auto_topic_creation=True)
            return [json.loads(record.value) for record in operator.read(AUDIT)]

    def audited(self, **fields):
        """Waits for a record with these fields and returns it."""

        def find():
            return next((one for one in self.audit() if fields.items() <= one.items()), None)

        return wait_until(find, f"an audit record with {fields}")


class SecureNode(Node, Site):
    """A member with the listeners of a `Site`, and an authority of its own."""


class SecureCluster(Cluster):
    """A cluster of such members."""

    def make_node(self, directory, index, settings, host):
        return SecureNode(directory, index, settings, host)


def set_quota(site, key, value, **entity):
    """Sets a quota for `user`, `client_id` or both. None is the default, or removes the value."""
    parts = [
        {"entity_type": kind.replace("_", "-"), "entity_name": name}
        for kind, name in entity.items()
    ]
    ops = [{"key": key, "value": float(value or 0), "remove": value is None}]
    with OwnerConnection(site.bootstrap) as operator:
        checked(
            operator.ask("AlterClientQuotas", 1, entries=[{"entity": parts, "ops": ops}]).entries[0]
        )


class SecureConnection(Connection):
    """A Kafka connection with TLS, if there is a context, and with SASL."""

    def __init__(self, bootstrap, context=None, seconds=PATIENCE_SECONDS):
        super().__init__(bootstrap, seconds)
        if context:
            self.socket = context.wrap_socket(self.socket, server_hostname="localhost")
        self.challenge = None
        self.message = None

    def raw(self, key, version, body):
        """The response to a request whose header is not flexible, or None if there is none."""
        self.send_frame(struct.pack(">hhih", key, version, 0, -1) + body)
        frame = self.receive_frame()
        return frame and frame[4:]

    def handshake(self, mechanism, version=1):
        body = self.raw(SASL_HANDSHAKE, version, string(mechanism))
        assert body, "the connection was closed"
        return struct.unpack_from(">h", body)[0]

    def token(self, token):
        """The error code and the server's token."""
        body = self.raw(SASL_AUTHENTICATE, 0, struct.pack(">i", len(token)) + token)
        assert body, "the connection was closed"
        code, length = struct.unpack_from(">hh", body)
        end = 4 + max(length, 0)
        self.message = body[4:end]
        return code, body[end + 4 :]

    def bare_token(self, token):
        self.send_frame(token)
        return 0, self.receive_frame()

    def plain(self, user, password):
        return self.handshake("PLAIN") or self.token(f"\0{user}\0{password}".encode())[0]

    def scram(self, user, password, mechanism="SCRAM-SHA-256", version=1):
        """Logs in and returns the error code."""
        assert self.handshake(mechanism, version) == 0
        exchange, name = self.token if version else self.bare_token, HASHES[mechanism]
        first = f"n={user},r={os.urandom(12).hex()}"
        code, challenge = exchange(f"n,,{first}".encode())
        if code:
            return code
        self.challenge = dict(part.split("=", 1) for part in challenge.decode().split(","))
        salt, iterations = base64.b64decode(self.challenge["s"]), int(self.challenge["i"])
        salted = hashlib.pbkdf2_hmac(name, password.encode(), salt, iterations)
        last = f"c=biws,r={self.challenge['r']}"
        signed = f"{first},{challenge.decode()},{last}".encode()
        key = hmac.digest(salted, b"Client Key", name)
        signature = hmac.digest(hashlib.new(name, key).digest(), signed, name)
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))
        code, outcome = exchange(last.encode() + b",p=" + proof)
        expected = hmac.digest(hmac.digest(salted, b"Server Key", name), signed, name)
        assert code or outcome == b"v=" + base64.b64encode(expected)
        return code


class SecureMqtt(Client5):
    """An MQTT 5 client over TLS, with a password or, if `certified`, with a certificate."""

    def __init__(self, site, user, client_id="", *, password=PASSWORD, certified=False, **options):
        Client.__init__(self, site.ports["mqtt-mtls" if certified else "mqtt"], connect=False)
        context = site.context(user if certified else None)
        self.socket = context.wrap_socket(self.socket, server_hostname="localhost")
        connect = connect5_packet(client_id, **options)
        if user and not certified:
            body = bytearray(connect[connect.index(b"\0\4MQTT") :])
            body[7] |= 0xC0
            connect = packet(0x10, bytes(body) + string(user) + string(password))
        self.send(connect)
        kind, _, body = self.receive()
        assert kind == CONNACK, kind
        self.session_present, self.code = body[0] == 1, body[1]
        self.properties, _ = take_properties(body[2:])
