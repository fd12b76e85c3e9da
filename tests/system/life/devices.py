"""The devices that take commands."""

import contextlib

from life.books import Violation
from life.clients import RETRIABLE
from support.mqtt_client import PINGRESP, PUBACK, PUBLISH, SUBACK, Client, packet, string


class Device:
    """It has a persistent session, and subscribes again at each connect, as most devices do."""

    def __init__(self, plant, books, name):
        self.name = name
        self._plant = plant
        self._commands = books.commands
        self._client = None
        self._has_session = False
        # No message that is still unread was sent before this time.
        self._read_until = 0

    def poll(self):
        """Connects if necessary, and books what has arrived."""
        try:
            self._client = self._client or self._connect()
            self._read()
        except RETRIABLE:
            self.sleep()
            raise

    def sleep(self):
        if self._client:
            with contextlib.suppress(*RETRIABLE):
                self._client.disconnect()
        self._client = None

    def _connect(self):
        self._read_until = self._plant.timeline.now()
        client = Client(self._plant.live()[0].mqtt_port, self.name, clean=False, keep_alive=0)
        assert client.code == 0, f"the connection was refused with code {client.code}"
        if self._has_session and not client.session_present:
            raise Violation(f"unaccounted: {self.name} has lost its session")
        client.send(packet(0x82, b"\0\1" + string(f"cmd/{self.name}") + b"\1"))
        self._receive_until(client, SUBACK)
        self._has_session = True
        return client

    def _read(self):
        now = self._plant.timeline.now()
        self._client.ping()
        self._receive_until(self._client, PINGRESP)
        self._read_until = now

    def _receive_until(self, client, last_kind):
        while (received := client.receive())[0] != last_kind:
            kind, _, body = received
            assert kind == PUBLISH, received
            rest = body.removeprefix(string(f"cmd/{self.name}"))
            self._commands.receive(self.name, int(rest[2:]), self._read_until)
            client.send(packet(PUBACK << 4, rest[:2]))
