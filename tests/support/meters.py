"""Meters that write Avro records over HTTPS, with idempotency keys."""

import http.client
import itertools
import ssl
import struct
import threading
from collections.abc import Mapping, Sequence
from typing import Self

from .http_ingest import Http
from .waiting import wait_until

SCHEMA = {
    "schema": '{"type":"record","name":"Meter","fields":[{"name":"text","type":"string"}]}',
}
# The length of the text, and the same as Avro writes it.
TEXT_BYTES, ENCODED_TEXT_BYTES = 1024, b"\x80\x10"
RESPONSE_SECONDS = 10
RETRIABLE = {503, 504}


def value(schema_id: int, partition: int, number: int) -> bytes:
    """The record with this number of the meter that writes to `partition`."""
    text = f"meter {partition} has counted {number} kWh".ljust(TEXT_BYTES).encode()
    return struct.pack(">bi", 0, schema_id) + ENCODED_TEXT_BYTES + text


class Meters:
    """Inside `with`, one meter for each partition. A request is repeated until it succeeds."""

    def __init__(
        self,
        addresses: Sequence[str],
        context: ssl.SSLContext,
        login: Mapping[str, str],
        topic: str,
        partitions: int,
        schema_id: int,
        pause_seconds: float,
    ) -> None:
        # The number of acknowledged records in each partition.
        self.counts = [0] * partitions
        self._clients = [Http(address, login, context) for address in addresses]
        self._topic, self._schema_id, self._pause_seconds = topic, schema_id, pause_seconds
        self._stopping, self._abandoned = threading.Event(), threading.Event()
        self._failures: list[BaseException] = []
        self._thread = threading.Thread(target=self._run, daemon=True)
        for client in self._clients:
            client.connection.timeout = RESPONSE_SECONDS

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._abandoned.set()
        self._thread.join()
        for client in self._clients:
            client.connection.close()

    def wait_for_progress(self) -> None:
        """Waits for a new record in every partition."""
        goals = [count + 1 for count in self.counts]
        wait_until(
            lambda: self._failures or all(map(int.__ge__, self.counts, goals, strict=True)),
            f"{goals} HTTP records",
        )
        assert not self._failures, self._failures

    def stop(self) -> None:
        """Waits for the request in flight."""
        self._stopping.set()
        wait_until(lambda: not self._thread.is_alive(), "the last HTTP request")
        assert not self._failures, self._failures

    def assert_stored(self, partition: int, values: list[bytes]) -> None:
        """Each record is there once and in order."""
        numbers = range(self.counts[partition])
        assert values == [value(self._schema_id, partition, number) for number in numbers]

    def _run(self) -> None:
        try:
            for partition in itertools.cycle(range(len(self.counts))):
                if self._stopping.wait(self._pause_seconds):
                    return
                while not self._post(partition):
                    self._clients.append(self._clients.pop(0))
                    if self._abandoned.wait(self._pause_seconds):
                        return
                self.counts[partition] += 1
        except BaseException as error:
            self._failures.append(error)

    def _post(self, partition: int) -> bool:
        client, number = self._clients[0], self.counts[partition]
        path = f"/topics/{self._topic}/partitions/{partition}"
        key = {"Idempotency-Key": f"meter-{partition}:{number}"}
        try:
            reply = client.post(path, value(self._schema_id, partition, number), key)
        except OSError, http.client.HTTPException:
            client.connection.close()
            return False
        if reply.status in RETRIABLE:
            return False
        assert reply.status == 200 and reply.json["offset"] == number, (path, number, reply.json)
        return True
