"""doctor's check of a mirror against Apache Kafka with TLS, client certificates and SASL."""

import json

from confluent_kafka.admin import AdminClient, NewTopic

from support import PATIENCE_SECONDS, Broker, run_sluice, wait_until
from support.mirror_tables import completed
from support.secure_centre import MECHANISMS, SecureCentre


def test_doctor_logs_in_with_every_mechanism_and_creates_nothing(tmp_path):
    def check(mechanism, **changes):
        keys = centre.keys(mechanism, **changes)
        keys |= {"name": "hq", "bootstrap": centre.secure_bootstrap, "topics": ["old", "new"]}
        rows = "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())
        file = Broker(tmp_path / "gateway", tables=completed("[[mirror]]\n" + rows)).write_config()
        result = run_sluice("doctor", "-c", file, "--output", "json", check=False)
        checks = json.loads(result.stdout)["checks"]
        return next(check for check in checks if check["name"] == "mirror hq")

    centre = SecureCentre(tmp_path)
    try:
        centre.start()
        admin = AdminClient({"bootstrap.servers": centre.bootstrap})
        admin.create_topics([NewTopic("old", 2)])["old"].result(PATIENCE_SECONDS)
        wait_until(lambda: "write to 1" in check("PLAIN")["detail"], "the topic's metadata")
        for mechanism in MECHANISMS:
            assert "may write to 1 topic and create 1 (" in check(mechanism)["detail"]
        stranger = check("SCRAM-SHA-512", **{"sasl.username": "stranger"})
        assert "sasl.username" in stranger["advice"]
        assert [*admin.list_topics(timeout=PATIENCE_SECONDS).topics] == ["old"]
    finally:
        centre.stop()
