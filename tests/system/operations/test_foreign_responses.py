"""A command fails if the response is not that of its admin route."""

import contextlib
import http.server
import json
import threading

import pytest

from support import run_sluice

COMMANDS = [
    "site export",
    "site apply -",
    "site rollback",
    "losses",
    "losses --output=json",
    "mirror list",
    "mirror status",
    "mirror pause hq",
    "mirror resume hq",
    "mirror retry hq",
    "mirror replay hq --topic=a --from=start",
    "mirror forget hq",
    "mqtt retry cloud",
    "mqtt replay cloud --from=start",
    "mqtt forget cloud",
    "transform forget celsius",
    "transform list",
    "transform logs celsius",
    "mqtt status",
    "tier status",
    "tier flush",
    "cluster members",
    "cluster health",
    "cluster moves",
    "cluster drain 3",
    "cluster remove 3",
    "cluster rebalance",
    "cluster recover --force",
]


@contextlib.contextmanager
def serving(body_of):
    """Responds to each request with `body_of(path)`. Yields the flag that names the server."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self):
            body = body_of(self.path)
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = respond

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"--admin=127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.default
@pytest.mark.parametrize(
    "body", [b"ok", b"{}", b'{"partitions":[{}],"topics":[{}],"mirrors":[{}]}']
)
def test_a_response_of_another_server_is_no_success(body):
    with serving(lambda _: body) as admin:
        results = {one: run_sluice(*one.split(), admin, stdin="#", check=False) for one in COMMANDS}
    assert {name: (result.returncode, result.stdout) for name, result in results.items()} == (
        dict.fromkeys(COMMANDS, (1, ""))
    )


@pytest.mark.default
def test_a_mirror_without_counters_has_an_unknown_lag():
    with serving(lambda _: b'{"mirrors":[{"name":"hq","month_bytes":7}]}') as admin:
        report = json.loads(run_sluice("mirror", "status", "--output=json", admin).stdout)
    (mirror,) = report["mirrors"]
    assert mirror["month_bytes"] == 7
    assert mirror["lag_records"] is None


@pytest.mark.default
def test_status_names_a_missing_field():
    bodies = {
        "/metrics": b"\nsluice_build_info 1\n",
        "/config": b'{"version":"0.5.0","host":"gw1","settings":[]}',
    }
    with serving(lambda path: bodies.get(path, b"ok")) as admin:
        result = run_sluice("status", admin, check=False)
    assert result.returncode == 1
    assert "missing field `uptime_seconds`" in result.stdout
