"""S3 on loopback: a small strict server with faults, and SeaweedFS to put behind it."""

import base64
import calendar
import hashlib
import hmac
import http.client
import json
import os
import random
import shutil
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from ssl import SSLContext
from typing import NamedTuple, Self
from urllib.parse import parse_qsl, quote, urlsplit

from support.broker_process import free_port

from .broker import HOST
from .waiting import PATIENCE_SECONDS, wait_until

NAME, REGION, ACCESS_KEY, SECRET = "history", "us-east-1", "test-key", "test-secret"
# S3's documented limits.
KEY_BYTES_MAX, LISTING_KEYS_MAX, SKEW_SECONDS_MAX, EXPIRES_MAX = 1024, 1000, 900, 604_800
DATE_FORMAT = "%Y%m%dT%H%M%SZ"
TESTS = Path(__file__).resolve().parents[1]


class Response(NamedTuple):
    """A status and a body."""

    status: int
    body: bytes = b""


def error(status: int, code: str) -> Response:
    """An error document."""
    return Response(status, f"<Error><Code>{code}</Code></Error>".encode())


# A response in the place of the real one, or "down" (the connection is closed), "lose" (the
# request is applied first) or "cut" (half of the body arrives).
Fault = Response | str | None


def signature(method: str, path: str, query: dict[str, str], headers: dict[str, str]) -> str:
    """Signature Version 4 of a presigned URL."""
    scope = query["X-Amz-Credential"].split("/", 1)[1]
    pairs = sorted((quote(name, safe=""), quote(value, safe="")) for name, value in query.items())
    names = query["X-Amz-SignedHeaders"]
    signed = "".join(f"{name}:{headers[name]}\n" for name in names.split(";"))
    request = [method, path, "&".join(map("=".join, pairs)), signed, names, "UNSIGNED-PAYLOAD"]
    digest = hashlib.sha256("\n".join(request).encode()).hexdigest()
    key = f"AWS4{SECRET}".encode()
    for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{query['X-Amz-Date']}\n{scope}\n{digest}"]:
        key = hmac.digest(key, part.encode(), "sha256")
    return key.hex()


def request(port: int, method: str, path: str, query: dict[str, str] | None = None) -> Response:
    """One signed request without a body."""
    now = time.strftime(DATE_FORMAT, time.gmtime())
    query = (query or {}) | {
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": f"{ACCESS_KEY}/{now[:8]}/{REGION}/s3/aws4_request",
        "X-Amz-Date": now,
        "X-Amz-Expires": "600",
        "X-Amz-SignedHeaders": "host",
    }
    headers = {"host": f"{HOST}:{port}"}
    query["X-Amz-Signature"] = signature(method, path, query, headers)
    text = "&".join(f"{name}={quote(value, safe='')}" for name, value in query.items())
    return _forward(port, method, f"{path}?{text}", headers, b"")


def _forward(port: int, method: str, target: str, headers: dict[str, str], body: bytes) -> Response:
    connection = http.client.HTTPConnection(HOST, port, timeout=PATIENCE_SECONDS)
    try:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        return Response(response.status, response.read())
    finally:
        connection.close()


class Bucket:
    """A bucket in memory that checks signatures, dates and digests; or a relay to `upstream`.

    `fault(method, key)` decides about each request; the key of a listing is empty. `objects` is
    the bucket's content in either case. `with` fails if a key was written with different bytes.
    """

    def __init__(
        self,
        directory: Path,
        upstream: int | None = None,
        tls: SSLContext | None = None,
        host: str = HOST,
    ) -> None:
        self.objects: dict[str, bytes] = {}
        self.fault: Callable[[str, str], Fault] = lambda _method, _key: None
        self.requests: Counter[str] = Counter()
        self.faults: Counter[str] = Counter()
        self.body_bytes = 0
        # Each listing begins with so many pages without keys, as delete markers cause them.
        self.empty_pages = 0
        self.now: Callable[[], float] = time.time
        self._upstream, self._lock = upstream, threading.Lock()
        self._overwritten: list[str] = []
        self._first_hashes: dict[str, int] = {}
        self._server = _Server((host, 0), _Handler)
        self._server.bucket = self
        if tls:
            self._server.socket = tls.wrap_socket(
                self._server.socket, server_side=True, do_handshake_on_connect=False
            )
        self.port = self._server.server_port
        self.credentials_file = directory / "s3.credentials"
        self.credentials_file.touch(0o600)
        self.credentials_file.write_text(
            f"[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET}\n"
        )
        self.settings: dict[str, object] = {
            "tier.endpoint": f"{'https' if tls else 'http'}://{host}:{self.port}",
            "tier.bucket": NAME,
            "tier.site": "site",
            "tier.credentials.file": str(self.credentials_file),
            "tier.upload.interval": "1s",
            "log.retention.check.interval.ms": 200,
        }

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()
        if self._overwritten:
            raise AssertionError(f"overwritten: {self._overwritten}")

    def fail_all(self, fault: Fault) -> None:
        """Every request meets this fault from now on; None ends that."""
        self.fault = lambda _method, _key: fault

    def fail_randomly(self, seed: int, share: float = 0.3) -> None:
        """That share of the requests is throttled, fails, loses its response or is cut."""
        chance = random.Random(seed)
        kinds = [error(503, "SlowDown"), error(500, "InternalError"), "down", "lose", "cut"]
        self.fault = lambda _method, _key: chance.choice(kinds) if chance.random() < share else None

    def log_keys(self) -> list[str]:
        """The keys of all objects with records; of one partition, the newest comes first."""
        with self._lock:
            return sorted(key for key in self.objects if "/logs/" in key)

    def serve(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Response:
        """The response to a request that no fault has stopped."""
        url = urlsplit(target)
        key = url.path.removeprefix(f"/{NAME}/")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        if self._upstream:
            response = _forward(self._upstream, method, target, headers, body)
        else:
            response = _refusal(method, url.path, query, headers, body, self.now())
        with self._lock:
            response = response or self._read(method, key, query, headers)
            self.body_bytes += len(body) + len(response.body)
            if method == "PUT" and response.status == 200:
                # Only the original bytes may replace an object, which a test may have damaged.
                present = self.objects.get(key, body)
                first = self._first_hashes.setdefault(key, hash(present))
                if present != body and first != hash(body):
                    self._overwritten.append(key)
                self.objects[key] = body
            elif method == "DELETE" and response.status == 204:
                self.objects.pop(key, None)
        return response

    def _read(
        self, method: str, key: str, query: dict[str, str], headers: dict[str, str]
    ) -> Response:
        if method != "GET":
            return Response(200 if method == "PUT" else 204)
        if "list-type" in query:
            return self._list(query)
        if key not in self.objects:
            return error(404, "NoSuchKey")
        first, last = map(int, headers["range"].removeprefix("bytes=").split("-"))
        part = self.objects[key][first : last + 1]
        return Response(206, part) if part else error(416, "InvalidRange")

    def _list(self, query: dict[str, str]) -> Response:
        token = query.get("continuation-token", "0+" + query.get("start-after", ""))
        prefix, (pages, after) = query.get("prefix", ""), token.split("+", 1)
        keys = sorted(key for key in self.objects if key.startswith(prefix) and key > after)
        page = keys[: min(int(query.get("max-keys", LISTING_KEYS_MAX)), LISTING_KEYS_MAX)]
        page = page if int(pages) >= self.empty_pages else []
        text = "".join(
            f"<Contents><Key>{key}</Key><Size>{len(self.objects[key])}</Size></Contents>"
            for key in page
        )
        if page != keys:
            token = f"{int(pages) + 1}+{page[-1] if page else after}"
            text += f"<NextContinuationToken>{token}</NextContinuationToken>"
        text += f"<IsTruncated>{str(page != keys).lower()}</IsTruncated>"
        namespace = "http://s3.amazonaws.com/doc/2006-03-01/"
        document = f'<ListBucketResult xmlns="{namespace}">{text}</ListBucketResult>'
        return Response(200, document.encode())


def _refusal(
    method: str, path: str, query: dict[str, str], headers: dict[str, str], body: bytes, now: float
) -> Response | None:
    given = query.pop("X-Amz-Signature")
    age = now - calendar.timegm(time.strptime(query["X-Amz-Date"], DATE_FORMAT))
    digest = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    for is_wrong, status, code in [
        (given != signature(method, path, query, headers), 403, "SignatureDoesNotMatch"),
        (int(query["X-Amz-Expires"]) > EXPIRES_MAX, 400, "AuthorizationQueryParametersError"),
        (not -SKEW_SECONDS_MAX < age < int(query["X-Amz-Expires"]), 403, "AccessDenied"),
        (not path.startswith(f"/{NAME}/"), 404, "NoSuchBucket"),
        (len(path.removeprefix(f"/{NAME}/")) > KEY_BYTES_MAX, 400, "KeyTooLongError"),
        (method == "PUT" and headers.get("content-md5") != digest, 400, "BadDigest"),
    ]:
        if is_wrong:
            return error(status, code)
    return None


class _Server(ThreadingHTTPServer):
    bucket: Bucket

    def handle_error(self, *_: object) -> None:
        """Brokers are killed in the middle of their requests."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def respond(self) -> None:
        bucket, length = self.server.bucket, int(self.headers["Content-Length"])
        body = self.rfile.read(length)
        key = urlsplit(self.path).path.removeprefix(f"/{NAME}/")
        bucket.requests[self.command if key else "LIST"] += 1
        fault = bucket.fault(self.command, key) if len(body) == length else "down"
        if fault:
            bucket.faults[fault if isinstance(fault, str) else str(fault.status)] += 1
        self.close_connection = isinstance(fault, str)
        if fault == "down":
            return
        headers = {name.lower(): value for name, value in self.headers.items()}
        is_replaced = isinstance(fault, Response)
        response = fault if is_replaced else bucket.serve(self.command, self.path, headers, body)
        if fault != "lose":
            self.send_response(response.status)
            self.send_header("Content-Length", str(len(response.body)))
            self.end_headers()
            self.wfile.write(response.body[: len(response.body) // 2 if fault == "cut" else None])

    do_GET = do_PUT = do_DELETE = respond

    def date_time_string(self, _timestamp: float | None = None) -> str:
        return super().date_time_string(self.server.bucket.now())

    def log_message(self, *_: object) -> None:
        """Requests are counted instead."""


def installed(store: str, name: str) -> Path | None:
    """The program of a store, which is installed on first use; None without micromamba."""
    program = Path(os.environ.get(name.upper(), TESTS / ".cache" / store / "bin" / name))
    if not program.exists() and shutil.which("micromamba"):
        subprocess.run([TESTS / "install", f"--{store}"], check=True)
    return program if program.exists() else None


class SeaweedFS:
    """A SeaweedFS server on loopback, without telemetry. WEED names a program to use."""

    def __init__(self, directory: Path) -> None:
        self.port = free_port()
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None

    @staticmethod
    def program() -> Path | None:
        """Installs it if that is possible."""
        return installed("seaweedfs", "weed")

    def __enter__(self) -> Self:
        self._directory.mkdir(parents=True, exist_ok=True)
        credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET}]
        actions = ["Admin", "Read", "Write", "List"]
        identities = [{"name": "test", "credentials": credentials, "actions": actions}]
        (self._directory / "s3.json").write_text(json.dumps({"identities": identities}))
        parts = ["master.port", "volume.port", "filer.port"]
        parts += [f"{part}.grpc" for part in [*parts, "s3.port"]]
        flags = [f"-{part}={free_port()}" for part in parts]
        flags += [f"-ip={HOST}", f"-ip.bind={HOST}", "-master.telemetry=false", "-dir=."]
        flags += ["-master.volumeSizeLimitMB=256", "-volume.max=32", "-s3", "-s3.config=s3.json"]
        flags += [f"-s3.port={self.port}", f"-s3.ip.bind={HOST}", "-s3.port.iceberg=0"]
        with (self._directory / "weed.log").open("ab") as log:
            self._process = subprocess.Popen(
                [self.program(), "server", *flags], cwd=self._directory, stdout=log, stderr=log
            )
        try:
            wait_until(self._create_bucket, "SeaweedFS to accept objects")
        except BaseException:
            self.__exit__()
            raise
        return self

    def _create_bucket(self) -> bool:
        if self._process is None or self._process.poll() is not None:
            raise AssertionError((self._directory / "weed.log").read_text())
        try:
            request(self.port, "PUT", f"/{NAME}")
            return request(self.port, "PUT", f"/{NAME}/ready").status == 200
        except OSError:
            return False

    def __exit__(self, *_: object) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
