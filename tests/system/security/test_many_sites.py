"""A centre with each site's user and rules of docs/features/centre/prepare-the-centre.md."""

import hashlib

from support.kafka import OwnerConnection, Record, batch
from support.secure import PASSWORD, Site
from support.site_settings import apply

TOPIC, LITERAL, PREFIXED = 2, 3, 4
ALL, READ, WRITE, CREATE = 2, 3, 4, 5
DENY, ALLOW = 2, 3
TOPIC_AUTHORIZATION_FAILED = 29
SALT = bytes(32)
KEYS = {
    mechanism: hashlib.pbkdf2_hmac(name, PASSWORD.encode(), SALT, 4096)
    for mechanism, name in [(1, "sha256"), (2, "sha512")]
}
RECORDS = batch([Record(None, b"1", 1_700_000_000_000)])


def rule(site, operation, topic, pattern=LITERAL, permission=ALLOW):
    resource = {"resource_type": TOPIC, "resource_name": topic, "resource_pattern_type": pattern}
    client = {"principal": f"User:{site}", "host": "*"}
    return resource | client | {"operation": operation, "permission_type": permission}


def refusals(response):
    return [result.error_message for result in response.results if result.error_code]


def create_rules(operator, rules):
    return refusals(operator.ask("CreateAcls", 3, creations=rules))


def add_sites(operator, first, count):
    """Returns the refusals."""
    sites = [f"plant-{number}" for number in range(first, first + count)]
    users = [
        {"name": site, "mechanism": code, "iterations": 4096, "salt": SALT, "salted_password": key}
        for site in sites
        for code, key in KEYS.items()
    ]
    rules = [rule(site, WRITE, "sluice-fleet") for site in sites]
    rules += [
        rule(site, op, f"{site}.", PREFIXED) for site in sites for op in (CREATE, WRITE, READ)
    ]
    added = operator.ask("AlterUserScramCredentials", 0, deletions=[], upsertions=users)
    return refusals(added) + create_rules(operator, rules)


def write(connection, topic):
    return connection.try_produce(topic, 0, RECORDS).error_code


def test_two_gigabytes_hold_ten_thousand_sites_across_a_restart(tmp_path):
    with Site(tmp_path, {"memory": "2G"}) as centre:
        centre.cli("topic", "create", "plant-9999.mqtt")
        with OwnerConnection(centre.bootstrap) as operator:
            for first in range(0, 10_000, 500):
                assert add_sites(operator, first, 500) == []
        centre.kill()
        centre.start()
        assert centre.cli("user", "list").stdout.count("plant-") == 10_000
        assert centre.cli("acl", "list").stdout.count("sluice-fleet") == 10_000
        with centre.kafka("plant-9999") as own, centre.kafka("plant-999") as other:
            assert write(own, "plant-9999.mqtt") == 0
            assert write(other, "plant-9999.mqtt") == TOPIC_AUTHORIZATION_FAILED
            centre.cli("acl", "delete", "--user", "plant-9999")
            assert write(own, "plant-9999.mqtt") == TOPIC_AUTHORIZATION_FAILED


def test_a_full_centre_shuts_every_site_out_and_still_takes_settings(tmp_path):
    with (
        Site(tmp_path, {"memory": "130M"}) as centre,
        OwnerConnection(centre.bootstrap) as operator,
    ):
        centre.cli("topic", "create", "plant-7.mqtt")
        assert "raise the `memory` of the broker" in add_sites(operator, 0, 3500)[0]
        centre.cli("acl", "delete", "--user", "plant-7")
        assert create_rules(operator, [rule("plant-7", WRITE, "*")]) == []
        assert create_rules(operator, [rule(f"u{number}", READ, "t") for number in range(20)])
        with centre.kafka("plant-7") as site:
            assert write(site, "plant-7.mqtt") == 0
            denials = [rule(f"plant-{n}", ALL, "*", permission=DENY) for n in range(3500)]
            assert create_rules(operator, denials) == []
            assert write(site, "plant-7.mqtt") == TOPIC_AUTHORIZATION_FAILED
        centre.cli("user", "disconnect", "plant-7")
        assert apply(centre, 'mqtt.rules = "plant/# -> plant"')["committed"]
        flood = [rule(f"u{number}", ALL, "*", permission=DENY) for number in range(20_000)]
        assert create_rules(operator, flood), "denials are bounded too"
