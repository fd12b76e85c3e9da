"""Distinguished names as principals, and names that clients chose on a terminal."""

import contextlib
import json
import os
import pty
import subprocess
import tty

import pytest

from support import run_sluice, wait_until
from support.command import binary, environment
from support.kafka import Connection, Record, batch
from support.secure import PASSWORD, SecureMqtt, Site

NAME = "x\x1b]0;title\x07\x9b2J\u202e\x7f\nforged"
ESCAPED = rb"x\u001b]0;title\u0007\u009b2J\u202e\u007f\nforged"


def on_terminal(broker, *arguments):
    ours, theirs = pty.openpty()
    tty.setraw(theirs)
    variables, shown = environment(broker.client_variables()), b""
    with subprocess.Popen([binary(), *arguments], stdout=theirs, stderr=theirs, env=variables):
        os.close(theirs)
        # The end of the output is an error on a terminal.
        with contextlib.suppress(OSError):
            while piece := os.read(ours, 65536):
                shown += piece
    os.close(ours)
    return shown


@pytest.mark.default
def test_names_and_records_stay_text_on_a_terminal(site):
    site.cli("topic", "create", "t")
    with Connection(site.bootstrap) as client:
        record = Record(NAME.encode(), NAME.encode() + b"\x9b", 1_700_000_000_000)
        client.produce("t", 0, batch([record]))
    site.cli("consume", "t", "-n", "1", "-g", NAME)
    for command in (
        ["group", "list"],
        ["group", "list", "--output", "json"],
        ["group", "describe", NAME],
        ["group", "delete", NAME + "-absent"],
        ["consume", "t", "-e"],
    ):
        shown = on_terminal(site, *command)
        assert ESCAPED in shown and shown.decode().replace("\n", "").isprintable(), command
    assert NAME in json.loads(site.cli("group", "list", "--output", "json").stdout)[0].values()
    values = ["consume", "t", "-e", "-f", r"\x1b[1m%v\n"]
    assert on_terminal(site, *values) == b"\x1b[1m" + ESCAPED + b"\\x9b\n"
    assert on_terminal(site, *values, "--raw") == b"\x1b[1m" + record.value + b"\n"
    assert NAME in site.cli(*values).stdout


@pytest.mark.parametrize("form", ["text", "json"])
def test_names_stay_text_in_the_log(tmp_path, form):
    with Site(tmp_path, {"log.level": "debug", "log.format": form}) as site:
        site.add_user("ada")
        with contextlib.closing(SecureMqtt(site, "ada", NAME).socket):
            assert ESCAPED in on_terminal(site, "mqtt", "status")
        wait_until(lambda: "forged" in site.log(), "the client id in the log")
        assert site.log().replace("\n", "").isprintable() and "\nforged" not in site.log()


@pytest.mark.default
def test_a_distinguished_name_is_refused_with_the_name_to_use(site, tmp_path):
    name, file = "CN=admin,OU=ops", tmp_path / "checked.toml"
    for value in (f"User:ada;User:{name}", ["User:ada", name]):
        file.write_text(f"super.users = {json.dumps(value)}\n")
        checked = run_sluice("config", "check", file, check=False)
        assert checked.returncode == 2 and "write User:admin" in checked.stderr
    rule = ["acl", "create", "--user", name, "--deny", "all", "--topic", "t"]
    assert "write User:admin" in site.cli(*rule, check=False).stderr
    site.add_user(name)
    site.cli(*rule)


def test_a_comma_in_super_users_separates_only_before_a_prefix(tmp_path):
    with Site(tmp_path, {"super.users": "User:a,User:b;User:Smith, John;c,d"}) as site:
        assert "is one user whose name has a comma" in site.log()
        for user in ("a", "b", "Smith, John", "c", "d", "Smith", "John"):
            site.add_user(user)
            status = site.https("GET", "/metrics", user, PASSWORD)
            assert status == (403 if user in {"Smith", "John"} else 200), user
