"""`NAME.local` resolves through Avahi where the C library cannot, as with the packages' musl."""

import socketserver
import subprocess
import threading

import pytest

from support import Broker, router
from support.command import binary
from support.loop_disk import UNSHARE_MOUNTS
from support.neighbours import only_loopback
from support.producers import produce
from support.secure import table
from support.transforms import read_until


class Avahi(socketserver.StreamRequestHandler):
    def handle(self):
        is_known = self.rfile.readline() == b"RESOLVE-HOSTNAME-IPV4 centre.local\n"
        self.wfile.write(b"+ 1 0 centre.local 127.0.0.1\n" if is_known else b"-15 Timeout\n")


@pytest.fixture
def prefix(tmp_path_factory):
    """Runs a command with this Avahi, and without a name server or a plug-in for glibc."""
    if reason := router.why_not():
        pytest.skip(reason)
    run = tmp_path_factory.mktemp("run")
    (run / "avahi-daemon").mkdir()
    (run / "nsswitch").write_text("hosts: files\n")
    mounts = 'mount --bind "$0" /run && mount --bind /run/nsswitch /etc/nsswitch.conf && exec "$@"'
    path = str(run / "avahi-daemon/socket")
    with only_loopback(), socketserver.UnixStreamServer(path, Avahi) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield [*UNSHARE_MOUNTS, "sh", "-c", mounts, str(run)]
        server.shutdown()


def test_commands_and_the_broker_reach_a_local_name(tmp_path, prefix):
    def run(*arguments):
        command = [*prefix, binary(), *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    with Broker(tmp_path / "centre") as centre:
        address = f"centre.local:{centre.kafka_port}"
        assert run("topic", "create", "t", "-b", address).returncode == 0
        assert run("mqtt", "status", "--admin", f"centre.local:{centre.admin_port}").returncode == 0
        assert "avahi-daemon" in run("topic", "list", "-b", "absent.local:9092").stderr
        keys = {"name": "hq", "bootstrap": address, "topics": ["t"]}
        gateway = Broker(tmp_path / "gateway", tables=table("mirror", keys))
        gateway.prefix = prefix
        with gateway:
            gateway.cli("topic", "create", "t")
            produce(gateway, "t", ["reading"])
            read_until(centre, "t", "reading")
