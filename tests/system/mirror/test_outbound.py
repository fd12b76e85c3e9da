"""What all outgoing connections share: addresses, the proxy, TLS keys, byte counts, and NAT."""

import contextlib
import http.server
import json
import random
import socket
import ssl
import subprocess
import sys
import threading
import time

import pytest

from support import Broker, registry, s3, tiered, wait_until
from support.kafka import Connection
from support.loop_disk import UNSHARE_MOUNTS
from support.narrow_link import FAR, narrow_link
from support.producers import produce, publish
from support.proxy import Tinyproxy
from support.relay import Relay
from support.secure import Site, table
from support.transforms import read_until


@pytest.fixture
def enter():
    with contextlib.ExitStack() as stack:
        yield stack.enter_context


def gateway(directory, keys, settings=None):
    keys = {"name": "hq", "topics": ["t"], "linger.ms": 0, **keys}
    return Broker(directory / "gateway", settings, table("mirror", keys))


def prefixed(prefix, keys):
    return {f"{prefix}.{key}": str(value) for key, value in keys.items()}


class Responder(http.server.BaseHTTPRequestHandler):
    """A registry that gives every schema the id 7, and a token endpoint that refuses."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.paths.append(self.path)
        self.send_response(401 if self.path == "/token" else 200)
        self.end_headers()
        self.wfile.write(json.dumps({"id": 7, "version": 1, "error": "invalid_client"}).encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def remote(tmp_path, enter):
    """A centre, and an HTTPS server that insists on the name `localhost` and on a certificate."""
    site = enter(Site(tmp_path / "centre"))
    site.server_tls = context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(site.tls / "gateway.pem", site.tls / "gateway.key")
    context.load_verify_locations(site.authority)
    context.verify_mode = ssl.CERT_REQUIRED
    unknown = ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
    context.sni_callback = lambda _socket, name, _context: None if name == "localhost" else unknown
    certificate, key = site.certificate("root")
    site.ssl_keys = {
        "ssl.ca.location": site.authority,
        "ssl.certificate.location": certificate,
        "ssl.key.location": key,
        "ssl.server.name": "localhost",
    }
    site.server = server = enter(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Responder))
    server.socket, server.paths = context.wrap_socket(server.socket, server_side=True), []
    site.server_address = f"127.0.0.1:{server.server_port}"
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    yield site
    server.shutdown()


@pytest.mark.default
def test_mirror_bucket_registry_and_doctor_pass_a_proxy_with_the_same_keys(tmp_path, enter, remote):
    proxy, bucket = enter(Tinyproxy(tmp_path)), enter(s3.Bucket(tmp_path, tls=remote.server_tls))
    shared = remote.ssl_keys | proxy.keys()
    keys = shared | prefixed("schemas", remote.ssl_keys)
    keys |= {"bootstrap": remote.address("mtls"), "security.protocol": "SSL"}
    keys["schemas.url"] = f"https://{remote.server_address}"
    broker = gateway(tmp_path, keys, bucket.settings | prefixed("tier", shared))
    local = registry.listen(broker)
    enter(broker)
    tiered.create(broker, "t")
    remote.cli("topic", "create", "t")
    value = registry.serialised(local.register("t-value", registry.avro("a")), 1)
    with Connection(broker.bootstrap) as source, Connection(remote.bootstrap) as centre:
        source.produce("t", 0, registry.batch_of(value))
        assert registry.id_of(wait_until(lambda: centre.read("t"), "the record")[0].value) == 7
    wait_until(bucket.log_keys, "the upload")
    wanted = {remote.address("mtls"), remote.server_address, f"127.0.0.1:{bucket.port}"}
    assert set(proxy.tunnels()) == wanted
    broker.stop()
    before = len(proxy.tunnels())
    report = broker.cli("doctor", "--config", broker.config_file, check=False).stdout
    assert "may write to 1" in report and "accepts the credentials" in report
    assert len(set(proxy.tunnels()[before:])) == 2


@pytest.fixture
def small_mtu():
    with narrow_link(576, "both"):
        yield


@pytest.mark.usefixtures("small_mtu")
def test_tls_passes_a_proxy_behind_a_link_that_drops_large_packets(tmp_path, enter, remote):
    proxy = enter(Tinyproxy(tmp_path))
    bucket = enter(s3.Bucket(tmp_path, tls=remote.server_tls))
    shared = remote.ssl_keys | proxy.keys() | {"proxy.url": f"http://{FAR}:{proxy.port}"}
    keys = shared | prefixed("schemas", remote.ssl_keys)
    keys |= {"bootstrap": remote.address("mtls"), "security.protocol": "SSL"}
    keys["schemas.url"] = f"https://{remote.server_address}"
    broker = gateway(tmp_path, keys, bucket.settings | prefixed("tier", shared))
    oauth = {
        "token.endpoint.url": f"https://{remote.server_address}/token",
        "client.id": "gateway",
        "client.secret.file": remote.password_file,
    }
    keys = shared | prefixed("sasl.oauthbearer", oauth | remote.ssl_keys)
    keys |= {"name": "other", "topics": ["t"], "bootstrap": remote.address("sasl")}
    keys |= {"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER"}
    broker.tables += table("mirror", keys)
    keys = {"name": "cloud", "address": f"mqtts://{remote.address('mqtt-mtls')}", "forward": ["#"]}
    broker.tables += table("mqtt.bridge", shared | keys)
    local = registry.listen(broker)
    tiered.create(enter(broker), "t")
    remote.cli("topic", "create", "t")
    publish(broker.mqtt_port, [("plant/a", b"reading")])
    value = registry.serialised(local.register("t-value", registry.avro("a")), 1)
    with Connection(broker.bootstrap) as source, Connection(remote.bootstrap) as centre:
        source.produce("t", 0, registry.batch_of(value))
        assert registry.id_of(wait_until(lambda: centre.read("t"), "the record")[0].value) == 7
    read_until(remote, "mqtt", "reading")
    wait_until(bucket.log_keys, "the upload")
    wait_until(lambda: "invalid_client" in broker.admin("GET", "/mirrors")[1], "the token server")
    report = broker.cli("doctor", "--config", broker.config_file, check=False).stdout
    assert "may write to 1" in report and "accepts the credentials" in report
    assert f"576 bytes to {FAR}:{proxy.port}" in report


@pytest.mark.parametrize("refusal", ["HTTP 40", "TLS: ", "invalid_client"])
def test_the_bytes_of_failed_attempts_are_counted(tmp_path, enter, remote, refusal):
    proxy = enter(Tinyproxy(tmp_path))
    link = enter(contextlib.closing(Relay(f"127.0.0.1:{proxy.port}")))
    keys = remote.ssl_keys | proxy.keys() | {"proxy.url": f"http://{link.bootstrap}"}
    keys |= {"bootstrap": remote.address("mtls"), "security.protocol": "SSL"}
    oauth = {
        "token.endpoint.url": f"https://{remote.server_address}/token",
        "client.id": "gateway",
        "client.secret.file": remote.password_file,
    }
    keys |= {
        "HTTP 40": {"proxy.username": "nobody"},
        "TLS: ": {"ssl.server.name": "elsewhere.test"},
        "invalid_client": prefixed("sasl.oauthbearer", oauth | remote.ssl_keys)
        | {"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER"},
    }[refusal]
    broker = enter(gateway(tmp_path, keys))
    broker.cli("produce", "t", stdin="one\n")
    wait_until(lambda: refusal in broker.admin("GET", "/mirrors")[1], "the refusal")

    def is_counted():
        metrics = broker.metrics()
        counted = sum(metrics.total(f"sluice_mirror_{w}_bytes_total") for w in ("sent", "received"))
        # Closing alerts may be in flight when the other side closes.
        return counted == pytest.approx(link.to_centre_bytes + link.from_centre_bytes, rel=0.05)

    wait_until(is_counted, "the same count as the link's")


@pytest.mark.parametrize("failure", ["drops packets", "accepts and closes"])
def test_the_last_address_of_a_name_is_reached(tmp_path, enter, failure):
    hosts = tmp_path / "hosts"
    hosts.write_text("".join(f"127.0.0.{n} centre.test\n" for n in (4, 5, 6)))
    mount = 'mount --bind "$0" /etc/hosts && RESOLV_MULTI=on exec "$@"'
    prefix = [*UNSHARE_MOUNTS, "sh", "-c", mount, str(hosts)]
    script = "import socket; print(*(a[4][0] for a in socket.getaddrinfo('centre.test', 1, 0, 1)))"
    found = subprocess.run([*prefix, sys.executable, "-c", script], capture_output=True, text=True)
    if found.returncode:
        pytest.skip("there can be no other /etc/hosts here")
    *dead, alive = found.stdout.split()
    assert len(dead) == 2
    centre = enter(Broker(tmp_path / "centre", host=alive))
    bucket = enter(s3.Bucket(tmp_path, host=alive))

    def close_each(listener):
        with contextlib.suppress(OSError):
            while True:
                listener.accept()[0].close()

    for address in [(host, port) for host in dead for port in (centre.kafka_port, bucket.port)]:
        listener = enter(socket.create_server(address, backlog=0))
        enter(socket.create_connection(address))
        if failure == "accepts and closes":
            threading.Thread(target=close_each, args=(listener,), daemon=True).start()
    settings = bucket.settings | {"tier.endpoint": f"http://centre.test:{bucket.port}"}
    broker = gateway(tmp_path, {"bootstrap": f"centre.test:{centre.kafka_port}"}, settings)
    broker.prefix = prefix
    tiered.create(enter(broker), "t")
    centre.cli("topic", "create", "t")
    produce(broker, "t", ["one"])
    read_until(centre, "t", "one")
    wait_until(bucket.log_keys, "the upload")


@pytest.fixture
def behind_nat(tmp_path, enter):
    centre = Broker(tmp_path / "centre")
    nat = enter(contextlib.closing(Relay(centre.bootstrap)))
    nat.idle_timeout = 6
    centre.settings["kafka.advertise"] = nat.bootstrap
    with Connection(enter(centre).bootstrap) as kafka:
        kafka.ask("Metadata", 4, topics=[{"name": "t"}], allow_auto_topic_creation=True)
    return centre, nat


@pytest.mark.timed
def test_a_forgotten_connection_costs_seconds_each_time_and_is_no_fault(
    tmp_path, enter, behind_nat
):
    centre, nat = behind_nat
    broker = enter(gateway(tmp_path, {"bootstrap": nat.bootstrap}))
    broker.cli("topic", "create", "t")
    for count in range(1, 4):
        time.sleep(7 if count > 1 else 0)
        began = time.monotonic()
        value = str(count) if count < 3 else random.Random(1).randbytes(200_000).hex()
        produce(broker, "t", [value])
        assert len(read_until(centre, "t", value)) == count
        assert time.monotonic() - began < 12
    assert nat.connections >= 3 and "connection to the centre failed" not in broker.log()


@pytest.mark.timed
def test_a_downlink_polls_more_often_than_the_nat_forgets(tmp_path, enter, behind_nat):
    centre, nat = behind_nat
    keys = {"topics": [], "downlink.topics": ["t"], "downlink.fetch.max.wait.ms": 10_000}
    produce(centre, "t", ["first"])
    enter(gateway(tmp_path, keys | {"bootstrap": nat.bootstrap}))
    wait_until(lambda: nat.connections == 3, "two lost polls", 45)
    time.sleep(8)
    before = nat.from_centre_bytes
    time.sleep(12)
    assert nat.connections == 3 and nat.from_centre_bytes > before


def test_partitions_take_turns_at_a_refusing_bucket_and_resume_together(tmp_path, enter):
    bucket, refused, is_full = enter(s3.Bucket(tmp_path)), [], True
    broker = enter(Broker(tmp_path / "gateway", bucket.settings))
    broker.cli("topic", "create", "t", "--partitions", 20, "-c", "remote.storage.enable=true")
    broker.cli("tier", "flush")

    def fault(method, key):
        if is_full and method == "PUT":
            refused.append(key)
            return s3.error(403, "AccessDenied")
        return None

    bucket.fault = fault
    for partition in range(20):
        produce(broker, "t", ["reading"], partition)
    wait_until(lambda: len(refused) >= 20, "the refusals")
    time.sleep(40)
    before = len(refused)
    time.sleep(20)
    assert len(refused) - before < 10
    is_full = False
    wait_until(lambda: len(bucket.log_keys()) >= 20, "all uploads", 60)


def test_a_refused_object_crosses_the_link_only_once(tmp_path, enter, monkeypatch):
    bucket, is_full, asked = enter(s3.Bucket(tmp_path)), True, []

    def handle_expect_100(handler):
        asked.append(handler.path)
        if is_full:
            handler.send_error(403)
        return not is_full and http.server.BaseHTTPRequestHandler.handle_expect_100(handler)

    monkeypatch.setattr(s3._Handler, "handle_expect_100", handle_expect_100)
    broker = enter(Broker(tmp_path / "gateway", bucket.settings))
    tiered.create(broker, "t")
    produce(broker, "t", ["first"])
    wait_until(bucket.log_keys, "the first upload")
    denied = s3.error(403, "AccessDenied")
    bucket.fault = lambda method, _key: denied if is_full and method == "PUT" else None
    tiered.fill(broker, "t", range(2000))

    def sent_after(attempts):
        wait_until(lambda: len(asked) >= attempts, "further attempts")
        return broker.metrics().total("sluice_tier_sent_bytes_total")

    before = sent_after(1)
    assert sent_after(len(asked) + 3) - before < 30_000
    is_full = False
    tiered.wait_until_evicted(broker, "t")
