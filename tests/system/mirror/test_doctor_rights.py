"""`sluice doctor` tries each right that the guides grant to a site, before the first record."""

import contextlib
import json
import socket
import socketserver
import struct
import threading

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.sasl_proxy import framed, read_frame
from support.secure import secret_file, table

PRODUCE = struct.pack(">h", 0)
INIT_PRODUCER_ID = struct.pack(">h", 22)
CLUSTER_AUTHORIZATION_FAILED = 31
GUIDE = {
    ("plant.", "create"): "new topics are not forwarded",
    ("plant.", "write"): "records are not forwarded",
    ("plant.", "read"): "can cause duplicates",
    ("sluice-fleet", "write"): "does not list this site",
    ("to.plant", "read"): "the downlink copies nothing",
}


def rights_checks(directory, keys):
    """What the doctor says about the rights of a mirror with these keys."""
    file = Broker(directory / "gateway", tables=table("mirror", keys)).write_config()
    result = run_sluice("doctor", "-c", file, "--output", "json", check=False)
    return [check for check in json.loads(result.stdout)["checks"] if check["name"] == "rights hq"]


@pytest.fixture
def centre(tmp_path):
    secured = f"127.0.0.1:{free_port()}"
    listener = {"name": "sites", "protocol": "kafka", "listen": secured, "authentication": "sasl"}
    with Broker(tmp_path / "centre", tables=table("listener", listener)) as broker:
        broker.secured = secured
        broker.cli("topic", "create", "sluice-fleet", "to.plant")
        broker.cli("user", "create", "plant", stdin="secret\n")
        yield broker


@pytest.mark.parametrize(
    "missing", [pytest.param(None, marks=pytest.mark.default), *GUIDE], ids=str
)
def test_the_doctor_names_the_one_right_that_is_missing(centre, tmp_path, missing):
    for topic, right in GUIDE.keys() - {missing}:
        prefixed = ["--prefixed"] if topic.endswith(".") else []
        centre.cli("acl", "create", "--user=plant", "--allow", right, "--topic", topic, *prefixed)
    keys = {
        "name": "hq",
        "site": "plant",
        "bootstrap": centre.secured,
        "target": "{site}.{topic}",
        "status.interval": "5m",
        "downlink.topics": ["to.{site}"],
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "plant",
        "sasl.password.file": secret_file(tmp_path / "password", "secret"),
    }
    topics = centre.cli("topic", "list").stdout
    found = rights_checks(tmp_path, keys)
    if missing is None:
        assert found == []
    else:
        [check] = found
        assert check["status"] == "warning" and GUIDE[missing] in check["detail"]
        denied = "future topics (plant.*)" if missing[0] == "plant." else f"topic {missing[0]}"
        assert f"`{missing[1]}` on {denied}" in check["detail"]
    assert centre.cli("topic", "list").stdout == topics
    rights_checks(tmp_path, keys)
    assert "sluice acl create" not in centre.status_text() + centre.log()


def test_apache_kafka_denies_the_same_requests(mirrored, tmp_path):
    authorizer = (
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
    )
    centre = mirrored("kafka", centre_settings=authorizer).centre
    run_sluice("topic", "create", "blind", "fleet", "-b", centre.bootstrap)
    for topic, right in [("blind", "write"), ("fleet", "read")]:
        acl = ("acl", "create", "--user=*", "--allow", right, "--topic", topic)
        run_sluice(*acl, "-b", centre.bootstrap)
    keys = {"name": "hq", "bootstrap": centre.bootstrap, "topics": ["blind", "*"]}
    keys |= {"status.interval": "5m", "status.topic": "fleet"}
    # Kafka applies an ACL shortly after it has stored it.
    wait_until(lambda: len(rights_checks(tmp_path, keys)) == 2, "both denials", 30)
    details = [check["detail"] for check in rights_checks(tmp_path, keys)]
    assert "`read` on topic blind," in details[0] and "`write` on topic fleet," in details[1]


class OldKafka(socketserver.StreamRequestHandler):
    """Like Kafka 2.7, it denies a producer id, and closes at the doctor's empty Produce."""

    def handle(self):
        denial = struct.pack(">5xhqhx", CLUSTER_AUTHORIZATION_FAILED, -1, -1)
        with contextlib.suppress(OSError), socket.create_connection(self.server.target) as centre:
            responses = centre.makefile("rb")
            while (request := read_frame(self.rfile)) and request[:2] != PRODUCE:
                centre.sendall(framed(request))
                response = read_frame(responses)
                if request[:2] == INIT_PRODUCER_ID:
                    response = response[:4] + denial
                self.wfile.write(framed(response))


def test_the_right_that_an_old_kafka_needs_is_named(tmp_path):
    with contextlib.ExitStack() as stack:
        front = stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), OldKafka))
        address = f"127.0.0.1:{front.server_address[1]}"
        centre = stack.enter_context(Broker(tmp_path / "centre", {"kafka.advertise": address}))
        front.target = (centre.host, centre.kafka_port)
        threading.Thread(target=front.serve_forever).start()
        stack.callback(front.shutdown)
        keys = {"name": "hq", "bootstrap": address, "topics": ["mqtt"]}
        assert "IdempotentWrite" in str(rights_checks(tmp_path, keys))
        with Broker(tmp_path / "gateway", tables=table("mirror", keys)) as gateway:
            gateway.cli("produce", "mqtt", stdin="1\n")
            wait_until(lambda: "IdempotentWrite" in gateway.status_text(), "the advice")
