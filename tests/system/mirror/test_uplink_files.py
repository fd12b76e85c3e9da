"""A file of an uplink that cannot be used stops only that uplink, and only until it is back."""

import contextlib
import json
import select
import shutil
import socket

import pytest

from support import Broker, forwarding, producers, run_sluice, tiered, wait_until
from support.s3 import Bucket
from support.sasl_proxy import SaslProxy
from support.secure import secret_file, table

SHORT_TIMEOUTS = {"SLUICE_TEST_TIMEOUT_DIVISOR": "10"}
TLS = ["ssl.ca.location", "ssl.certificate.location", "ssl.key.location"]
OAUTH = "sasl.oauthbearer"
# Each takes the path of a file that has been removed.
DAMAGES = {
    "missing": lambda _file: None,
    "empty": lambda file: file.touch(0o600),
    "zeros": lambda file: (file.touch(0o600), file.write_bytes(bytes(512))),
    "garbled": lambda file: (file.touch(0o600), file.write_bytes(bytes(range(128, 256)))),
    "unreadable": lambda file: file.mkdir(0o700),
}


@contextlib.contextmanager
def running(broker):
    broker.start(variables=SHORT_TIMEOUTS)
    with contextlib.ExitStack() as stack:
        stack.push(broker)
        yield broker


def warnings(broker):
    report = json.loads(broker.cli("status", "--output", "json", check=False).stdout)
    return "\n".join(one["detail"] for one in report["checks"] if one["name"] == "uplink files")


def tables_with_files(address):
    """The kind of a table, its other keys, and the keys of its files."""
    mirror = {"bootstrap": address, "security.protocol": "SASL_SSL", "linger.ms": 0}
    proxy = {"proxy.url": f"http://{address}", "proxy.username": "u"}
    plain = mirror | proxy | {"sasl.mechanism": "PLAIN", "sasl.username": "u"}
    yield "mirror", plain, [*TLS, "sasl.password.file", "proxy.password.file"]
    bearer = mirror | {"sasl.mechanism": "OAUTHBEARER"}
    yield "mirror", bearer, [TLS[0], f"{OAUTH}.token.file"]
    client = {f"{OAUTH}.token.endpoint.url": f"https://{address}/t", f"{OAUTH}.client.id": "u"}
    files = [TLS[0], f"{OAUTH}.client.secret.file", f"{OAUTH}.ssl.ca.location"]
    yield "mirror", bearer | client, files
    bridge = {"address": f"mqtts://{address}", "forward": ["plant/#"], "username": "u"}
    yield "mqtt.bridge", bridge, [*TLS, "password.file"]
    tier = {"endpoint": f"https://{address}", "bucket": "history"}
    yield "tier", tier | proxy, [*TLS, "credentials.file", "proxy.password.file"]


def intact_file(directory, key):
    if key == "credentials.file":
        return secret_file(directory / key, "aws_access_key_id=a\naws_secret_access_key=b")
    pem = {"ca": "ca.pem", "certificate": "gateway.pem", "key": "gateway.key"}
    name = pem.get(key.split(".")[-2])
    return directory / "tls" / name if name else secret_file(directory / key, "secret")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("damage", DAMAGES)
def test_every_file_stops_its_uplink_before_it_connects(tmp_path, damage):
    run_sluice("tls", "init", tmp_path / "tls")
    for index, (_, _, keys) in enumerate(tables_with_files("")):
        for key in keys:
            with socket.create_server(("127.0.0.1", 0)) as remote:
                address = f"127.0.0.1:{remote.getsockname()[1]}"
                kind, others, _ = list(tables_with_files(address))[index]
                gateway = Broker(tmp_path / f"{index}-{key}")
                file = gateway.config_file.with_name("damaged")
                DAMAGES[damage](file)
                values = others | {one: intact_file(tmp_path, one) for one in keys} | {key: file}
                if kind == "tier":
                    gateway.settings |= {f"tier.{name}": str(one) for name, one in values.items()}
                else:
                    gateway.tables = table(kind, {"name": "hq"} | values)
                with running(gateway):
                    producers.publish(gateway.mqtt_port, forwarding.numbered(0, 1))
                    assert f"{key} {file}" in warnings(gateway)
                    assert f"waiting for a usable file: {kind}.{key} {file}" in gateway.log()
                    checked = run_sluice("config", "check", gateway.config_file, check=False)
                    assert checked.returncode == (0 if key.endswith("token.file") else 2)
                    assert not select.select([remote], [], [], 0.2)[0], key
                    shutil.rmtree(file, ignore_errors=True)
                    shutil.copy(intact_file(tmp_path, key), file)
                    wait_until(lambda: select.select([remote], [], [], 0)[0], f"the use of {key}")


@pytest.mark.default
def test_records_wait_for_the_files_and_then_arrive(tmp_path):
    password, absent = tmp_path / "password", tmp_path / "absent"
    with (
        SaslProxy(tmp_path / "proxy", "secret") as proxy,
        Broker(tmp_path / "centre", {"kafka.advertise": proxy.address}) as centre,
        forwarding.LimitedBroker() as cloud,
        Bucket(tmp_path) as bucket,
    ):
        proxy.broker_port = centre.kafka_port
        producers.publish(centre.mqtt_port, [("valve", b"open")])
        tables = proxy.mirror_table(proxy.directory / "authority.pem", password)
        tables += 'downlink.topics = "mqtt"\ndownlink.target = "central.{topic}"\n'
        tables += 'downlink.start = "earliest"\nstatus.interval = "1s"\n'
        # The registry's file stays away, which does not concern the other topics.
        tables += f'schemas.url = "http://{proxy.address}"\nschemas.username = "u"\n'
        tables += f'schemas.password.file = "{absent}"\nschemas.topics = "typed"\n'
        login = {"username": "u", "password.file": str(password)}
        tables += forwarding.bridge_table(cloud.port, **login)
        credentials = bucket.credentials_file.read_text()
        bucket.credentials_file.write_text("")

        with running(Broker(tmp_path / "gateway", bucket.settings, tables)) as gateway:
            limits = ["-c", "retention.ms=1", "-c", "segment.bytes=65536"]
            gateway.cli("topic", "create", "readings", "unheld", *limits)
            tiered.create(gateway, "history")
            for topic in ("readings", "history", "unheld"):
                tiered.fill(gateway, topic, range(300))
            producers.publish(gateway.mqtt_port, forwarding.numbered(0, 2))
            wait_until(lambda: tiered.offset(gateway, "unheld", tiered.EARLIEST), "retention")
            assert warnings(gateway).count("is waiting") == 4
            assert gateway.metrics().total("sluice_files_unusable") == 4
            doctor = gateway.cli("doctor", "--config", gateway.config_file, check=False)
            assert "its uplink waits" in " ".join(doctor.stdout.split())
            assert (cloud.connections, bucket.objects) == (0, {})

            secret_file(password, "secret")
            bucket.credentials_file.write_text(credentials)
            wait_until(lambda: cloud.first_copies() == [b"0", b"1"], "the bridge")
            tiered.wait_until_evicted(gateway, "history")
            wait_until(lambda: has_records(centre, "readings", 300), "the mirror")
            wait_until(lambda: has_records(gateway, "central.mqtt", 1), "the downlink")
            wait_until(lambda: has_records(centre, "sluice-fleet", 1, 6), "the fleet record")
            wait_until(lambda: warnings(gateway).count("is waiting") == 1, "the warnings to end")

            password.unlink()
            wait_until(lambda: warnings(gateway).count("previous contents") == 2, "the warnings")
            gateway.cli("produce", "readings", stdin="later\n")
            wait_until(lambda: has_records(centre, "readings", 301), "a later record")


def has_records(broker, topic, count, partitions=1):
    ends = (tiered.list_offset(broker, topic, tiered.LATEST, one) for one in range(partitions))
    return any(end.offset >= count for end in ends)
