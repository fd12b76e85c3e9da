"""TLS and SASL/PLAIN in front of a plaintext broker, as a secured remote cluster without a JVM."""

import contextlib
import socket
import ssl
import struct
import threading
from pathlib import Path
from typing import BinaryIO

from support.mirror_tables import completed
from support.secure_centre import make_authority, make_certificate

HANDSHAKE, API_VERSIONS, AUTHENTICATE = 17, 18, 36
AUTHENTICATION_FAILED = 58


def read_frame(stream: BinaryIO) -> bytes:
    """One Kafka frame without its length."""
    prefix = stream.read(4)
    if len(prefix) < 4:
        raise ConnectionResetError
    return stream.read(int.from_bytes(prefix, "big"))


def framed(body: bytes) -> bytes:
    """The frame with its length."""
    return struct.pack(">i", len(body)) + body


class SaslProxy:
    """Accepts the user `gateway` with `password`. The broker must advertise `address`.

    Its certificate is signed by `authority.pem` in `directory`; `other.pem` is unrelated.
    """

    def __init__(self, directory: Path, password: str) -> None:
        directory.mkdir()
        make_authority(directory, "authority")
        make_authority(directory, "other")
        make_certificate(directory, "authority", "centre", "IP:127.0.0.1")
        self.directory = directory
        self.password = password
        self.broker_port = 0
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(directory / "centre.pem", directory / "centre.key")
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"

    def __enter__(self) -> SaslProxy:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def mirror_table(self, authority: Path, password_file: Path) -> str:
        """A [[mirror]] that forwards the topic `readings` through this proxy."""
        return completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{self.address}"\ntopics = "readings"\n'
            'linger.ms = 0\nsecurity.protocol = "SASL_SSL"\nsasl.mechanism = "PLAIN"\n'
            f'sasl.username = "gateway"\nsasl.password.file = "{password_file}"\n'
            f'ssl.ca.location = "{authority}"\n'
        )

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[connection], daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with (
            contextlib.suppress(OSError),
            self._context.wrap_socket(connection, server_side=True) as client,
            socket.create_connection(("127.0.0.1", self.broker_port)) as broker,
            client.makefile("rb") as requests,
            broker.makefile("rb") as responses,
        ):
            is_authenticated = False
            while True:
                request = read_frame(requests)
                api, correlation_id = int.from_bytes(request[:2], "big"), request[4:8]
                if api == HANDSHAKE:
                    response = correlation_id + struct.pack(">hih5s", 0, 1, 5, b"PLAIN")
                elif api == AUTHENTICATE:
                    # Version 2: the token is the last field before the tagged fields.
                    token = f"\0gateway\0{self.password}".encode()
                    is_authenticated = request[:-1].endswith(token)
                    code = 0 if is_authenticated else AUTHENTICATION_FAILED
                    response = correlation_id + struct.pack(">bhbbqb", 0, code, 0, 1, 0, 0)
                elif is_authenticated or api == API_VERSIONS:
                    broker.sendall(framed(request))
                    response = read_frame(responses)
                else:
                    return
                client.sendall(framed(response))
