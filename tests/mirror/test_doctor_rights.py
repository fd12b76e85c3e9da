"""`sluice doctor` tries each right that the guides grant to a site, before the first record."""

import json

import pytest

from support import Broker, free_port, run_sluice
from support.secure import secret_file, table

GUIDE = {
    ("plant.", "create"): "new topics are not forwarded",
    ("plant.", "write"): "records are not forwarded",
    ("plant.", "read"): "can cause duplicates",
    ("sluice-fleet", "write"): "does not list this site",
    ("to.plant", "read"): "the downlink copies nothing",
}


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
    file = Broker(tmp_path / "gateway", tables=table("mirror", keys)).write_config()
    topics = centre.cli("topic", "list").stdout
    result = run_sluice("doctor", "-c", file, "--output", "json", check=False)
    found = [one for one in json.loads(result.stdout)["checks"] if one["name"] == "rights hq"]
    if missing is None:
        assert found == []
    else:
        [check] = found
        assert check["status"] == "warning" and GUIDE[missing] in check["detail"]
        assert f"`{missing[1]}` on topic {missing[0]}" in check["detail"]
    assert centre.cli("topic", "list").stdout == topics
