"""`sluice acl create` says when a rule can never match."""

import shlex


def test_a_rule_that_cannot_match_names_the_flags_that_work(site):
    site.add_user("pump")
    rule = ["acl", "create", "--user", "pump", "--allow", "read,write"]
    [warning] = site.cli(*rule, "--topic", "plant/pump/#").stderr.splitlines()
    assert "can never match" in warning
    advised = site.cli(*rule, *shlex.split(warning.rpartition(" use ")[2]))
    assert advised.stderr == "" and "Mqtt" in advised.stdout
