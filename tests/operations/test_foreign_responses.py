"""A command fails if the response is not that of its admin route."""

import http.server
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
]


@pytest.mark.parametrize(
    "body", [b"ok", b"{}", b'{"partitions":[{}],"topics":[{}],"mirrors":[{}]}']
)
def test_a_response_of_another_server_is_no_success(body):
    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = respond

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        admin = f"--admin=127.0.0.1:{server.server_port}"
        results = {one: run_sluice(*one.split(), admin, stdin="#", check=False) for one in COMMANDS}
        server.shutdown()
    assert {name: (result.returncode, result.stdout) for name, result in results.items()} == (
        dict.fromkeys(COMMANDS, (1, ""))
    )
