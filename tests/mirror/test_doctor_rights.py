"""`sluice doctor` tries each right that the guides grant to a site, before the first record."""

import json

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.secure import secret_file, table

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


@pytest.mark.parametrize("missing", [None, *GUIDE], ids=str)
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
        assert f"`{missing[1]}` on topic {missing[0]}" in check["detail"]
    assert centre.cli("topic", "list").stdout == topics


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
