"""`sluice mqtt topics` and its page."""

import time

import pytest
from playwright.sync_api import expect

from support import Broker, wait_until
from support.activity import departures, report, sensor, values
from support.cluster import Cluster
from support.kafka import Connection, Record, batch
from support.page import get
from support.producers import produce
from support.secure import Site
from support.transforms import deploy_builtin, is_stored

MARKUP = "<img id=planted src=x>"
FAILED = "not back after a broker failure"


def is_saved(broker, name):
    return any(name in file.read_bytes() for file in broker.data_dir.glob("activity/*"))


def backdate(broker, topic, ages):
    """Stores messages of an MQTT topic with these ages in seconds."""
    now_ms, headers = int(time.time() * 1000), [("mqtt.topic", topic.encode())]
    value = b'{"id":1,"level":%d}'
    records = [Record(b"shared", value % age, now_ms - age * 1000, headers) for age in ages]
    with Connection(broker.bootstrap) as connection:
        connection.produce("mqtt", 0, batch(records))


@pytest.mark.default
def test_the_page_leads_from_the_quiet_sensor_to_its_plot_and_its_file(broker, page):
    sensor(broker, MARKUP, [(f"plant/{MARKUP}", MARKUP), ("other", "1")]).close()
    backdate(broker, "plant/tank/10", [180_000, 90_000, 7200])
    backdate(broker, "plant/tank/1", [3630, 3620, 3610, 3600])
    page.goto(f"http://{broker.admin_address}/ui/mqtt")
    page.get_by_role("link", name="Topic tree").click()
    names = page.locator("#tree td:first-child")
    expect(names).to_have_text(["other", "plant", MARKUP, "tank", "1", "10"])
    expect(page.locator("#departed tr", has_text=MARKUP)).to_contain_text("connection lost")
    assert page.locator("#planted").count() == 0

    page.get_by_role("link", name="tank", exact=True).click()
    expect(names).to_have_text(["other", "plant", MARKUP, "tank"])
    page.get_by_role("link", name="1 quiet").first.click()
    expect(names).to_have_text(["plant/tank/1", "plant/tank/10", f"plant/{MARKUP}"])
    quiet = page.locator("#tree tr", has=page.locator(".badge"))
    expect(quiet.locator("td")).to_contain_text(['"level":3600', " min quiet", "/h"])
    quiet.get_by_role("link", name="Plot").click()
    expect(page.locator("figcaption")).to_contain_text("level in 4 records")

    page.get_by_text("Download as CSV").click()
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    lines = download.value.path().read_text().splitlines()
    assert download.value.suggested_filename == "mqtt.csv"
    assert [line.split(",")[-1] for line in lines] == ["level", "3630", "3620", "3610", "3600"]


@pytest.mark.default
def test_a_sensor_stays_listed_after_a_restart_and_without_its_records(broker):
    deploy_builtin(broker, "pii", "redact", "-i mqtt --on ingest --var FIELDS=ssn")
    sensor(broker, "door", [("door", '{"ssn":"123-45-678","open":1}')]).disconnect()
    stays = sensor(broker, "pump", [("pump", "1"), ("pump", "2")])
    assert values(broker) == {"door": '{"ssn":null,"open":1}', "pump": "2"}
    wait_until(lambda: departures(broker) == {"door": "disconnected normally"}, "the departure")
    times = [row["time_ms"] for row in report(broker)["topics"]]
    broker.cli("topic", "trim", "mqtt", "--offset", "1")
    broker.stop()
    stays.close()
    broker.start()
    assert values(broker) == {"door": None, "pump": "2"}
    assert [row["time_ms"] for row in report(broker)["topics"]] == times
    assert departures(broker) == {"door": "disconnected normally", "pump": "the broker stopped"}
    assert "the broker stopped" in broker.cli("mqtt", "status").stdout
    broker.cli("topic", "delete", "mqtt")
    assert values(broker) == {}
    assert not is_stored(broker, "123-45-678")


def test_a_crash_and_corrupt_files_hide_no_sensor_and_saving_flushes_nothing(broker):
    def flushes():
        counters = ("sluice_disk_durable_write_seconds_count", "sluice_disk_sync_seconds_count")
        lines = broker.admin("GET", "/metrics")[1].splitlines()
        return [line for line in lines if line.startswith(counters)]

    time.sleep(2)
    before, silent = flushes(), sensor(broker, "silent", [], keep_alive=1)
    wait_until(lambda: departures(broker) and is_saved(broker, b"silent"), "the timeout")
    assert before and flushes() == before
    connected = sensor(broker, "connected", [("a", "1")])
    wait_until(lambda: is_saved(broker, b"connected"), "the file")
    broker.kill()
    broker.start()
    assert departures(broker) == {"silent": "keep-alive timeout", "connected": FAILED}
    back = sensor(broker, "connected", [("b", "2")])
    assert list(departures(broker)) == ["silent"]
    broker.stop()
    for file in broker.data_dir.glob("activity/*"):
        file.write_bytes(file.read_bytes()[:-1])
    broker.start()
    assert values(broker) == {"a": "1", "b": "2"}
    for client in (silent, connected, back):
        client.close()


def test_a_user_sees_only_what_it_may_subscribe_to(tmp_path):
    with Site(tmp_path, {"mqtt.publish.rules": "orders -> a/{key}"}) as site:
        site.add_user("ada")
        site.cli("topic", "create", "orders")
        produce(site, "orders", ["4"], key=b"order")
        sensor(site, "all", [("a/open", "1"), ("a/secret", "2"), ("b", "3")]).disconnect()
        login = ["--admin", site.address("admin"), "--tls-ca", site.authority]
        login += ["--username", "ada", "--password-file", site.password_file]
        site.allow("ada", "describe", "--cluster")
        assert values(site, *login) == {}
        site.allow("ada", "read", "--mqtt", "a/#")
        site.cli("acl", "create", "--user", "ada", "--deny", "read", "--mqtt", "a/secret")
        assert values(site, *login) == {"a/open": "1", "a/order": "4"}


def test_a_full_table_says_so_and_keeps_the_quiet_sensor(tmp_path):
    with Broker(tmp_path) as broker:
        sensor(broker, "pump", [("plant/pump", "1")]).close()
        assert "full" not in broker.cli("mqtt", "topics").stderr
        flood = [(f"reply/{number:0>390}", str(number)) for number in range(12_000)]
        sensor(broker, "flood", [*flood, ("plant/new", "2")]).close()
        wait_until(lambda: report(broker, "plant/#")["unread_records"] == 0, "the backlog")
        found = values(broker)
        assert 5000 < len(found) < 8000
        assert found.items() - flood == {("plant/pump", "1"), ("plant/new", "2")}
        broker.stop()
        broker.start()
        assert "table of topics was full" in broker.cli("mqtt", "topics", "plant/#").stderr
        first = get(broker, "/ui/mqtt/topics")
        assert "table of topics was full" in first.text
        replies = [name.removeprefix("reply/") for name in found if name.startswith("reply/")]
        opened = get(broker, first.link("reply"))
        assert get(broker, opened.link("Next page")).rows[0][0] == replies[100]


def test_every_node_answers_and_a_failover_forgets_nothing(tmp_path):
    with Cluster(tmp_path, settings={"mqtt.rules": "plant/# -> plant", "shards": 2}) as cluster:
        cluster.create_topic("plant", 6)
        messages = {f"plant/{number}": str(number) for number in range(30)}
        sensor(cluster.nodes[0], "gone", messages.items()).close()
        home = cluster.leader("__mqtt_sessions")
        clients = [sensor(home, name, []) for name in ("back", "stuck")]
        assert values(home) == messages
        clients.append(sensor(home, "late", [("plant/0", "new")]))
        messages["plant/0"] = "new"
        wait_until(lambda: all(is_saved(node, b"late") for node in cluster.nodes), "the copies")
        home.kill()
        cluster.wait_until_in_sync("plant")
        clients.append(sensor(cluster.leader("__mqtt_sessions"), "back", []))
        expected = {"gone": "connection lost", "stuck": FAILED, "late": FAILED}
        for node in cluster.live():
            assert (values(node), departures(node)) == (messages, expected)
            assert len(get(node, "/ui/records.csv", topic="plant").body.splitlines()) == 32
        cluster.cli("topic", "trim", "plant", "--offset", "end")
        cluster.start(home)
        cluster.wait_until_in_sync("plant")
        assert (values(home), departures(home)) == (dict.fromkeys(messages), expected)
        for client in clients:
            client.close()
