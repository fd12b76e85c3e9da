"""A transform is no way around the ACLs of the user who deploys it."""

import pytest

from support import run_sluice
from support.secure import AUDIT
from support.transforms import listed, module


@pytest.mark.default
def test_a_deployment_needs_every_right_that_the_transform_uses(site):
    certificate, key = site.certificate("ada")
    as_ada = ["--admin", site.address("admin-mtls"), "--tls-ca", site.authority]
    as_ada += ["--tls-certificate", certificate, "--tls-key", key]

    def deploy(name, *place):
        command = ["transform", "deploy", "--name", name, "--file", module("probe"), *place]
        return run_sluice(*command, *as_ada, check=False)

    site.cli("topic", "create", "raw")
    for needed, operation, resource in [
        ("Alter on Cluster", "alter", ["--cluster"]),
        ("Read on Topic:raw", "read", ["--topic", "raw"]),
        ("Write on Topic:out", "write", ["--topic", "out"]),
        ("Write on Topic:copy.dead-letter", "write", ["--topic", "copy.dead-letter"]),
        ("Create on Topic:out", "create", ["--topic", "out"]),
    ]:
        assert needed in deploy("copy", "-i", "raw", "-o", "out").stderr
        assert not listed(site)
        site.allow("ada", operation, *resource)
    assert deploy("copy", "-i", "raw", "-o", "out").returncode == 0
    site.audited(event="change", user="ada", detail="copy on topic: raw -> out", result="200")
    assert "Write on Topic:raw" in deploy("edit", "-i", "raw", "--on", "ingest").stderr

    run_sluice("transform", "logs", "copy", *as_ada)
    site.cli("acl", "delete", "--user", "ada", "--topic", "raw")
    refused = run_sluice("transform", "logs", "copy", *as_ada, check=False)
    assert "Read on Topic:raw" in refused.stderr

    site.allow("ada", "all", "--topic", "*")
    assert "belongs to the broker" in deploy("forge", "-i", "raw", "-o", AUDIT).stderr


def test_a_request_needs_the_rights_to_read_its_topic_and_to_write_the_copies(site):
    certificate, key = site.certificate("ada")
    command = ["mirror", "request", "hq", "--topic=raw", "--from=2020-01-01", "--to=2100-01-01"]
    command += ["--admin", site.address("admin-mtls"), "--tls-ca", site.authority]
    command += ["--tls-certificate", certificate, "--tls-key", key]
    for needed, operation, resource in [
        ("Alter on Cluster", "alter", ["--cluster"]),
        ("Read on Topic:raw", "read", ["--topic", "raw"]),
        ("Write on Topic:raw.requested", "write", ["--topic", "raw.requested"]),
    ]:
        assert needed in run_sluice(*command, check=False).stderr
        site.allow("ada", operation, *resource)
    assert "there is no mirror hq" in run_sluice(*command, check=False).stderr
