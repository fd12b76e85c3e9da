"""A proxy in front of a broker that responds to fetches as hosted Kafka services may."""

import contextlib
import socket
import struct
import threading
from typing import Self

from kafka.record.util import calc_crc32c

from .sasl_proxy import API_VERSIONS, framed, read_frame

PRODUCE, FETCH, DESCRIBE_PRODUCERS = 0, 1, 61
# The proxy offers only this version of Fetch, which has no tagged fields.
FETCH_VERSION = 4


class HostedCentre:
    """Offers no DescribeProducers. The broker at `broker_port` must advertise `address`."""

    def __init__(self) -> None:
        self.broker_port = 0
        # A fetch that waits for less than this gets no records, as with tiered storage.
        self.store_ms = 0
        # So many further fetches get no records, and this `throttle_time_ms`.
        self.throttled_fetches, self.throttle_ms = 0, 0
        self.hides_producers = False
        # So many further Produce requests are stored, but get no response.
        self.lost_acknowledgements = 0
        # The broker refuses a topic with this config, because it gets another name.
        self.unknown_config = b""
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[connection], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with (
            contextlib.suppress(OSError),
            client,
            socket.create_connection(("127.0.0.1", self.broker_port)) as broker,
            client.makefile("rb") as requests,
            broker.makefile("rb") as responses,
        ):
            while True:
                request = read_frame(requests)
                request = request.replace(self.unknown_config, self.unknown_config[::-1])
                broker.sendall(framed(request))
                api, response = int.from_bytes(request[:2], "big"), read_frame(responses)
                if api == PRODUCE and self.lost_acknowledgements:
                    self.lost_acknowledgements -= 1
                    return
                if api == API_VERSIONS:
                    response = offered_versions(response, is_flexible=request[3] >= 3)
                elif api == FETCH:
                    response = self._fetched(request, response)
                client.sendall(framed(response))

    def _fetched(self, request: bytes, response: bytes) -> bytes:
        """The response to a fetch of one partition."""
        [client_id_bytes] = struct.unpack_from(">h", request, 8)
        [wait_ms] = struct.unpack_from(">i", request, 14 + client_id_bytes)
        [topic_bytes] = struct.unpack_from(">h", response, 12)
        aborted_at = 40 + topic_bytes
        [aborted_count] = struct.unpack_from(">i", response, aborted_at)
        records_at = aborted_at + 4 + 16 * max(aborted_count, 0)
        head, records = response[:records_at], response[records_at + 4 :]
        if self.throttled_fetches:
            self.throttled_fetches -= 1
            head, records = head[:4] + struct.pack(">i", self.throttle_ms) + head[8:], b""
        elif wait_ms < self.store_ms:
            records = b""
        return head + framed(without_producers(records) if self.hides_producers else records)


def offered_versions(response: bytes, is_flexible: bool) -> bytes:
    """An ApiVersions response without DescribeProducers and the newer fetches."""
    entry = struct.Struct(">hhhx" if is_flexible else ">hhh")
    start = 7 if is_flexible else 10
    end = start + entry.size * (response[start - 1] - is_flexible)
    offered = [
        entry.pack(api, first, FETCH_VERSION if api == FETCH else last)
        for api, first, last in entry.iter_unpack(response[start:end])
        if api != DESCRIBE_PRODUCERS
    ]
    count = bytes([len(offered) + is_flexible])
    return response[: start - 1] + count + b"".join(offered) + response[end:]


def without_producers(batches: bytes) -> bytes:
    """Whole batches with -1 as their producer id, epoch and sequence."""
    changed = b""
    while batches:
        end = 12 + int.from_bytes(batches[8:12], "big")
        checked = batches[21:43] + b"\xff" * 14 + batches[57:end]
        changed += batches[:17] + struct.pack(">I", calc_crc32c(checked)) + checked
        batches = batches[end:]
    return changed
