"""A proxy in front of a broker, at which a test changes decoded requests and responses."""

import contextlib
import socket
import struct
import threading
from collections.abc import Callable
from typing import Any, Self

from kafka.protocol.api_message import ApiMessage

from wire import fields_of, message_class

from .sasl_proxy import framed, read_frame

API_NAMES = {
    0: "Produce",
    1: "Fetch",
    2: "ListOffsets",
    3: "Metadata",
    18: "ApiVersions",
    19: "CreateTopics",
    20: "DeleteTopics",
    37: "CreatePartitions",
}
# The last versions that name topics and have no ids.
NEWEST_VERSIONS = {0: 9, 1: 12, 2: 7, 3: 9, 19: 6, 20: 5}

# Takes a request and a function that asks the broker, and returns the response.
Handler = Callable[[Any, Callable[[], Any]], Any]


def response_to(request: Any, **values: object) -> Any:
    """A response with these fields, for a request that the broker does not get."""
    response_class = message_class(API_NAMES[request.API_KEY] + "Response")
    version = request.API_VERSION
    return response_class(version=version, **fields_of(response_class._struct, version, values))


class ScriptedBroker:
    """The broker at `broker_port` must advertise `address`. It seems to have no topic ids."""

    def __init__(self) -> None:
        self.broker_port = 0
        # By the name of the API. Other requests pass unchanged.
        self.handlers: dict[str, Handler] = {"ApiVersions": without_topic_ids}
        self._clients: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def disconnect(self) -> None:
        """Closes the connections that are open."""
        while self._clients:
            with contextlib.suppress(OSError):
                self._clients.pop().shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients.append(client)
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with (
            contextlib.suppress(OSError),
            client,
            socket.create_connection(("127.0.0.1", self.broker_port)) as broker,
            client.makefile("rb") as requests,
            broker.makefile("rb") as responses,
        ):

            def exchange(frame: bytes) -> bytes:
                broker.sendall(framed(frame))
                return read_frame(responses)

            while True:
                client.sendall(framed(self._respond(read_frame(requests), exchange)))

    def _respond(self, frame: bytes, exchange: Callable[[bytes], bytes]) -> bytes:
        key, version, correlation_id = struct.unpack_from(">hhi", frame)
        name = API_NAMES.get(key, "")
        if name not in self.handlers:
            return exchange(frame)
        request = message_class(name + "Request").decode(frame, version=version, header=True)

        def forward() -> Any:
            response = exchange(bytes(ApiMessage.encode(request, header=True)))
            return message_class(name + "Response").decode(response, version=version, header=True)

        response = self.handlers[name](request, forward)
        response.with_header(correlation_id)
        return bytes(ApiMessage.encode(response, header=True))


def without_topic_ids(_request: Any, forward: Callable[[], Any]) -> Any:
    """Handles ApiVersions."""
    response = forward()
    for api in response.api_keys:
        api.max_version = min(api.max_version, NEWEST_VERSIONS.get(api.api_key, api.max_version))
    return response
