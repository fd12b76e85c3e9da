"""A client of the schema registry, and schemas and records for its tests."""

import json
import ssl
import struct
import time
from base64 import b64encode
from typing import Any

from . import Broker, free_port
from .http_ingest import Http, reply_of
from .kafka import Record, batch

MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"


def listen(broker: Broker) -> Registry:
    """Turns the registry on for the broker's next start."""
    address = f"{broker.host}:{free_port()}"
    broker.settings["schemas.listen"] = address
    return Registry(address)


class Registry:
    """Each request has a connection of its own, so that it survives restarts."""

    def __init__(
        self,
        address: str,
        login: tuple[str, str] | None = None,
        context: ssl.SSLContext | None = None,
    ) -> None:
        self.address, self.context = address, context
        self.url = f"{'https' if context else 'http'}://{address}"
        self.headers = {"Content-Type": MEDIA_TYPE}
        if login:
            self.headers["Authorization"] = "Basic " + b64encode(":".join(login).encode()).decode()

    def send(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """The status and the JSON of the response."""
        connection = Http(self.address, context=self.context).connection
        try:
            data = None if body is None else json.dumps(body)
            connection.request(method, path, data, self.headers)
            reply = reply_of(connection.getresponse())
            return reply.status, reply.json
        finally:
            connection.close()

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """The JSON of a request that must succeed."""
        status, response = self.send(method, path, body)
        assert status == 200, (method, path, response)
        return response

    def error(self, method: str, path: str, body: object = None) -> int:
        """The error code of a request that must fail."""
        status, response = self.send(method, path, body)
        assert status != 200 and str(response["error_code"]).startswith(str(status)), response
        return int(response["error_code"])

    def register(self, subject: str, body: object) -> int:
        """The id of a schema."""
        return int(self.ask("POST", f"/subjects/{subject}/versions", body)["id"])

    def adopt(self, subject: str, body: dict[str, Any], schema_id: int) -> None:
        """Gives a schema a chosen id, as a registry has them that counts from 1."""
        self.ask("PUT", f"/mode/{subject}?force=true", {"mode": "IMPORT"})
        self.register(subject, {**body, "id": schema_id})
        self.ask("DELETE", f"/mode/{subject}")


def avro(*fields: str, name: str = "Reading") -> dict[str, Any]:
    """A request for a record of numbers, in which all but the first have defaults."""
    members: list[dict[str, Any]] = [{"name": one, "type": "int", "default": 0} for one in fields]
    del members[0]["default"]
    return {"schema": json.dumps({"type": "record", "name": name, "fields": members})}


def serialised(schema_id: int, *numbers: int) -> bytes:
    """Numbers from 0 to 63 in Avro's encoding, after the id."""
    return struct.pack(">bi", 0, schema_id) + bytes(2 * number for number in numbers)


def id_of(value: bytes) -> int:
    """The schema id of a key or value."""
    return int.from_bytes(value[1:5], "big")


def batch_of(*values: bytes | None, key: bytes | None = None) -> bytes:
    """A batch with these values."""
    return batch(Record(key, value, int(time.time() * 1000)) for value in values)
