"""Under each kind of access, every link and form of the page leads to something."""

import contextlib
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.crawler import crawl
from support.mqtt_client import PUBACK, Client
from support.page import basic_login, commit, get, request
from support.producers import produce
from support.secure import PASSWORD, Site, secret_file, table
from support.transforms import deploy_builtin

GUIDE = Path(__file__).parents[3] / "docs/guides/give-technicians-the-page.md"
GUIDE_TITLE = GUIDE.read_text().splitlines()[0].removeprefix("# ")

STATUS_PAGES = {"/", "/ui/topics", "/ui/groups", "/ui/mqtt", "/ui/mirrors", "/ui/transforms"}
CONTENTS = {"/ui/records", "/ui/record", "/ui/records.csv", "/ui/logs", "/ui/mqtt/retained"}
ACTIONS = {
    f"/ui/actions/{name}"
    for name in ("produce", "disconnect-client", "delete-retained", "doctor", "pause-mirror")
} | {"/ui/actions/pause-transform"}

# The ACLs of a user besides `describe` on the cluster, and pages that these must lead to.
USERS = {
    "status": ([], {"/ui/users"}),
    "names": ([("describe", "--topic", "*", "--group", "*")], {"/ui/topic", "/ui/group"}),
    "one-topic": ([("read", "--topic", "raw", "--group", "*")], {"/ui/record", "/ui/logs"}),
    "mqtt-only": ([("read", "--mqtt", "#")], {"/ui/mqtt/retained"}),
    "operator": ([("alter", "--cluster"), ("read", "--mqtt", "#")], {"/ui/actions/pause-mirror"}),
    "technician": (
        [
            ("describe-configs", "--cluster"),
            ("read", "--topic", "*", "--group", "*", "--mqtt", "#"),
        ],
        CONTENTS | {"/ui/doctor"},
    ),
}


def unreachable_mirror():
    """Its fault refers to the doctor."""
    return table("mirror", {"name": "hq", "bootstrap": f"127.0.0.1:{free_port()}", "linger.ms": 0})


@contextlib.contextmanager
def in_use(broker, **login):
    """Gives each page something to link to."""
    broker.cli("topic", "create", "raw")
    produce(broker, "raw", ['{"bar":1.5}'], key=b"pump")
    commit(broker.bootstrap, "historian", "raw", 0)
    deploy_builtin(broker, "thin", "deadband", "-i raw -o thinned --var DEADBAND=1 --var FIELD=bar")
    with contextlib.closing(Client(broker.mqtt_port, "sensor", **login)) as client:
        for topic, payload in [("hall/temperature", "21.5"), ("hall/manual", "x" * 1050)]:
            client.publish(topic, payload, qos=1, packet_id=1, retain=True)
            client.expect(PUBACK, 1)
        client.subscribe(1, ("commands/#", 1))
        wait_until(lambda: "tests both" in get(broker, "/").text, "the mirror's fault")
        yield


def visited_paths(port, headers=None, tls=None):
    requested, refusals = crawl(lambda url, form: request(port, url, form, headers, tls))
    assert not refusals, "\n".join(refusals)
    return {urlsplit(url).path for url in requested}


def test_a_site_without_logins(tmp_path):
    port = free_port()
    keys = {"name": "lan", "protocol": "admin", "listen": f"0.0.0.0:{port}"}
    tables = unreachable_mirror() + table("listener", keys | {"authentication": "none"})
    with Broker(tmp_path, tables=tables) as broker, in_use(broker):
        assert visited_paths(port) >= STATUS_PAGES | {"/ui/topic"}
        assert visited_paths(broker.admin_port) >= STATUS_PAGES | CONTENTS | ACTIONS


@pytest.mark.default
def test_a_site_with_a_password_file(tmp_path):
    passwords = secret_file(tmp_path / "passwords", "")
    run_sluice("mqtt", "password", passwords, "sensor", stdin=PASSWORD + "\n")
    broker = Broker(tmp_path, {"mqtt.password.file": str(passwords)}, unreachable_mirror())
    with broker, in_use(broker, user="sensor", password=PASSWORD):
        page = get(broker, "/ui/mqtt")
        assert "x" * 256 in page.text and GUIDE_TITLE in page.text
        assert "x" * 1050 in get(broker, page.link("Open")).text
        assert visited_paths(broker.admin_port) >= STATUS_PAGES | CONTENTS


def test_a_site_with_logins(tmp_path):
    with Site(tmp_path, tables=unreachable_mirror()) as site, in_use(site):
        assert visited_paths(site.admin_port) >= STATUS_PAGES | CONTENTS
        assert f"“admin”, https://{site.address('admin')}/" in get(site, "/").text
        for user, (rules, expected) in (USERS | {"root": ([], CONTENTS)}).items():
            site.add_user(user)
            for rule in [("describe", "--cluster"), *rules]:
                site.allow(user, *rule)
            login = basic_login(user, PASSWORD)
            visited = visited_paths(site.ports["admin"], login, site.context())
            assert visited >= STATUS_PAGES | expected, user


def test_a_large_retained_message_needs_the_right_to_its_own_topic(tmp_path):
    with Site(tmp_path, tables=unreachable_mirror()) as site, in_use(site):
        site.add_user("ada")
        site.allow("ada", "describe", "--cluster")
        site.allow("ada", "read", "--mqtt", "+/temperature")
        login, port = basic_login("ada", PASSWORD), site.ports["admin"]
        for name, statuses in [
            ("hall/temperature", {200}),
            ("hall/manual", {403}),
            ("%23", {403, 404}),
            ("%2B/temperature", {403, 404}),
            ("", {403, 404}),
        ]:
            page = request(port, f"/ui/mqtt/retained?name={name}", None, login, site.context())
            assert page.status in statuses and "xxxx" not in page.body, name
        site.audited(event="denied", user="ada", resource="Mqtt:hall/manual")
