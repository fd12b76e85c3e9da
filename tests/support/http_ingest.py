"""A client of HTTP ingest."""

import http.client
import json
import socket
import ssl
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from . import PATIENCE_SECONDS, Broker, free_port

NDJSON = {"Content-Type": "application/x-ndjson"}
EVENTS = {"Accept": "text/event-stream"}


class Reply(NamedTuple):
    """A response; `json` is None without a body."""

    status: int
    headers: http.client.HTTPMessage
    json: Any


def listen(broker: Broker) -> str:
    """Gives a broker that is not running `http.listen`, and returns the address."""
    return str(broker.settings.setdefault("http.listen", f"{broker.host}:{free_port()}"))


class Http:
    """One connection, which is opened again after the broker has closed it."""

    def __init__(
        self,
        address: str,
        headers: Mapping[str, str] | None = None,
        context: ssl.SSLContext | None = None,
    ) -> None:
        self.headers = dict(headers or {})
        self.connection = (
            http.client.HTTPSConnection(address, timeout=PATIENCE_SECONDS, context=context)
            if context
            else http.client.HTTPConnection(address, timeout=PATIENCE_SECONDS)
        )

    def post(
        self,
        path: str,
        body: str | Iterable[bytes] | bytes,
        headers: Mapping[str, str] | None = None,
    ) -> Reply:
        """An iterable body is sent in chunks."""
        data = body.encode() if isinstance(body, str) else body
        self.connection.request("POST", path, data, {**self.headers, **(headers or {})})
        return reply_of(self.connection.getresponse())

    def get(self, path: str, headers: Mapping[str, str] | None = None) -> Reply:
        """A request whose response ends."""
        return reply_of(self.open(path, headers))

    def open(self, path: str, headers: Mapping[str, str] | None = None) -> http.client.HTTPResponse:
        """A GET request whose body is not read yet."""
        self.connection.request("GET", path, headers={**self.headers, **(headers or {})})
        return self.connection.getresponse()


def reply_of(response: http.client.HTTPResponse) -> Reply:
    """Reads a response to its end."""
    body = response.read()
    return Reply(response.status, response.headers, json.loads(body) if body else None)


def raw(address: str, data: bytes) -> socket.socket:
    """A connection on which these bytes were sent."""
    host, port = address.rsplit(":", 1)
    connection = socket.create_connection((host, int(port)), PATIENCE_SECONDS)
    connection.sendall(data)
    return connection


def reply_on(connection: socket.socket) -> Reply:
    """The next response on a raw connection."""
    response = http.client.HTTPResponse(connection)
    response.begin()
    return reply_of(response)


def events(response: http.client.HTTPResponse) -> Iterator[dict[str, Any]]:
    """The server-sent events that have data, with `data` parsed."""
    event: dict[str, Any] = {}
    for line in response:
        if name := line.rstrip(b"\n").decode():
            name, value = name.split(": ", 1)
            event[name] = json.loads(value) if name == "data" else value
            continue
        if "data" in event:
            yield event
        event = {}
