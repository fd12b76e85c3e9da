"""What each page shows, and what its actions do."""

import contextlib
import re

from support import Broker, free_port, wait_until
from support.cluster import Cluster
from support.kafka import Connection, Record, batch
from support.mirror_tables import completed
from support.mqtt_client import PUBACK, Client
from support.page import SECTIONS, commit, get, request
from support.producers import produce, records_of
from support.transforms import deploy, listed, read, texts

GZIP = 1


def act(broker, action, **form):
    response = request(broker.admin_port, f"/ui/actions/{action}", form)
    assert response.status == 200, response
    return response.body


def shows(broker, path, text):
    wait_until(lambda: text in get(broker, path).text, f"{text!r} on {path}")


def follow(broker, path, label):
    """The rows of a page and of all that the link `label` leads to."""
    rows = []
    while path:
        page = get(broker, path)
        rows += page.rows
        path = page.link(label)
    return rows


def test_an_empty_broker_has_every_page_and_bad_input_gets_a_sentence(broker):
    for path in SECTIONS:
        assert "Sluice" in get(broker, path).text
    shows(broker, "/", "All is well: the broker is ready")
    shows(broker, "/ui/doctor", "flush time")
    broker.cli("topic", "create", "raw")
    for path, status, text in [
        ("/ui/records?topic=none", 404, "no topic “none”"),
        ("/ui/records?topic=raw&partition=7", 200, "no partition 7"),
        ("/ui/records?topic=raw&offset=-1", 200, "offset must be a whole number"),
        ("/ui/records?topic=raw&time=noon", 200, "time must be like"),
        ("/ui/records?topic=raw&field=a&range=year", 200, "range must be hour"),
        ("/ui/records?topic=raw&field=a&start=9&end=3", 200, "must be after its start"),
        ("/ui/records?topic=raw&field=a&start=-9&end=9223372036854775807", 200, "No record in"),
        ("/ui/mqtt/topics?filter=a%23", 200, "not an MQTT topic filter"),
        ("/ui/record?topic=raw&offset=9223372036854775807", 404, "no record at this offset"),
        ("/ui/topic?topic=raw&after=2147483647", 200, "Settings"),
        ("/ui/group?group=%ff", 404, "no group"),
        ("/ui/logs?name=none", 404, "no transform"),
        ("/ui/mqtt?filter=a%23", 200, "not an MQTT topic filter"),
    ]:
        page = request(broker.admin_port, path)
        assert page.status == status and text in page.text, (path, page)
    too_large = request(
        broker.admin_port, "/ui/actions/produce?topic=raw", {"value": "x" * 270_000}
    )
    assert too_large.status == 400 and read(broker, "raw") == []


def test_records_are_found_by_offset_time_and_key_and_shown_in_each_format(broker):
    broker.cli("topic", "create", "raw")
    start_ms = 1_700_000_000_000
    records = [
        Record(f"sensor-{number % 9}".encode(), b'{"m":{"rpm":%d}}' % number, start_ms + number)
        for number in range(900)
    ]
    with Connection(broker.bootstrap) as connection:
        for first in range(0, 900, 30):
            connection.produce("raw", 0, batch(records[first : first + 30], codec=GZIP))

    def offsets(rows):
        return [int(row[0].split()[-1]) for row in rows]

    base = "/ui/records?topic=raw"
    assert offsets(follow(broker, base, "Older")) == list(range(899, -1, -1))
    assert offsets(follow(broker, f"{base}&offset=777", "Newer")) == list(range(777, 900))
    assert offsets(follow(broker, f"{base}&key=r-4", "Older")) == list(range(895, 0, -9))
    assert offsets(get(broker, f"{base}&time=2023-11-14T22:13:20.123").rows)[0] == 123
    assert '"rpm": 899' in get(broker, f"{base}&format=json").text
    assert "7b 22 6d 22" in get(broker, f"{base}&format=hex").text
    plot = get(broker, get(broker, base).link("m.rpm"))
    assert "Values from 400 to 899" in plot.body and "<polyline" in plot.body

    produce(broker, "raw", ["x" * 1_000_000])
    for path, size_max in [(base, 30_000), ("/ui/record?topic=raw&offset=900", 80_000)]:
        page = get(broker, path)
        assert "of 1 MB" in page.text and len(page.body) < size_max


def test_long_lists_have_pages(broker):
    names = [f"t{number:03}" for number in range(130)]
    broker.cli("topic", "create", *names)
    broker.cli("topic", "create", "wide", "-p", 150)
    assert [row[0] for row in follow(broker, "/ui/topics", "Next page")] == [*names, "wide"]
    partitions = follow(broker, "/ui/topic?topic=wide", "Next page")
    assert [int(row[0]) for row in partitions if row[0].isdigit()] == list(range(150))
    assert "first 32 of 150 partitions" in get(broker, "/ui/records", topic="wide").text
    with contextlib.closing(Client(broker.mqtt_port, "sensor")) as client:
        for name in names:
            commit(broker.bootstrap, name, "wide", 0)
            client.publish(name, b"on", qos=1, packet_id=1, retain=True)
            client.expect(PUBACK, 1)
    assert [row[0] for row in follow(broker, "/ui/groups", "Next page")] == names
    assert [row[0] for row in follow(broker, "/ui/mqtt", "Next page") if "on" in row] == names


def test_a_mirror_is_watched_paused_and_its_dead_letters_are_retried(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "raw", "-c", "max.message.bytes=2000")
        mirror = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\nlinger.ms = 0\n'
        )
        mirror += 'month.bytes.max = "50M"\ncompression = "none"\n'
        with Broker(tmp_path / "gateway", tables=mirror) as gateway:
            gateway.cli("topic", "create", "raw")
            produce(gateway, "raw", ["x" * 5000])
            letters = ["raw.dead-letter", "1"]
            wait_until(
                lambda: letters in [row[:2] for row in get(gateway, "/ui/mirrors").rows], "a letter"
            )
            centre.cli("topic", "alter", "raw", "--set", "max.message.bytes=100000")
            assert "hq: 1." in act(gateway, "retry-mirror?name=hq")
            wait_until(lambda: "x" * 5000 in texts(read(centre, "raw")), "the retried record")

            act(gateway, "pause-mirror?name=hq")
            produce(gateway, "raw", ["a", "b"])
            shows(gateway, "/", "mirror hq is paused; lag 2 records")
            assert "Not yet at the centre 2 " in get(gateway, "/").text
            assert "of 50 MB" in get(gateway, "/").text
            act(gateway, "resume-mirror?name=hq")
            shows(gateway, "/", "All is well")
            shows(gateway, "/ui/doctor", "ok mirror hq")

            centre.stop()
            produce(gateway, "raw", ["c"])
            shows(gateway, "/", "check the uplink")
            outage = re.compile(r"Link: down for [1-9]")
            wait_until(lambda: outage.search(get(gateway, "/").body), "the outage in the plot")
            assert re.search(r"Disk lasts [\dover]", get(gateway, "/", range="day").text)


def test_an_unreachable_centre_is_described_without_the_marks_of_a_terminal(tmp_path):
    mirror = completed(
        f'[[mirror]]\nname = "hq"\nbootstrap = "127.0.0.1:{free_port()}"\nlinger.ms = 0\n'
    )
    with Broker(tmp_path, tables=mirror) as gateway:
        gateway.cli("topic", "create", "raw")
        produce(gateway, "raw", ["x"])
        shows(gateway, "/", "check the uplink and the centre; Doctor tests both")
        shows(gateway, "/ui/doctor", "mirror hq")
        for path in ("/", "/ui/mirrors", "/ui/doctor"):
            text = get(gateway, path).text
            assert "connection refused" in text.lower(), text
            assert not re.search("`|os error", text), text
        assert "tests both" not in get(gateway, "/ui/doctor").text


def test_a_used_cap_and_lost_records_need_attention(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        mirror = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\nlinger.ms = 0\n'
        )
        mirror += 'month.bytes.max = "1MiB"\ncompression = "none"\nbatch.bytes = 20000\n'
        with Broker(tmp_path / "gateway", tables=mirror) as gateway:
            gateway.cli("topic", "create", "raw")
            wait_until(lambda: "<circle" in get(gateway, "/").body, "the first sample")
            for _ in range(200):
                produce(gateway, "raw", ["x" * 10_000])
            shows(gateway, "/", "mirror hq has stopped at its monthly cap")
            gateway.cli("topic", "trim", "raw", "--offset", 190)
            shows(gateway, "/", "records that the centre does not have")
            assert re.search(r"; \d+ lost", get(gateway, "/").text)


def test_a_tail_that_reads_far_back_is_updated_rarely(broker):
    broker.cli("topic", "create", "raw")
    produce(broker, "raw", ["x"] * 20_000, key=b"here")
    for key, seconds in [("here", 2), ("absent", 30)]:
        assert f'data-refresh="{seconds}"' in get(broker, "/ui/records", topic="raw", key=key).body


def test_a_transform_is_paused_and_its_log_is_shown(broker):
    broker.cli("topic", "create", "raw")
    deploy(broker, "probe", "probe", "-i raw -o out")
    produce(broker, "raw", ["log <b>bold</b>"])
    shows(broker, "/ui/logs?name=probe", "<b>bold</b>")
    act(broker, "pause-transform?name=probe")
    assert listed(broker)["probe"]["state"] == "paused"
    shows(broker, "/", "transform probe is paused")
    act(broker, "resume-transform?name=probe")
    shows(broker, "/ui/transforms", "probe running")


def test_every_node_of_a_cluster_shows_what_the_others_lead(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.create_topic("raw", 3)
        for partition in range(3):
            cluster.produce("raw", partition, batch(records_of([f"in {partition}"] * 2)))
        commit(cluster.coordinator("historian").bootstrap, "historian", "raw", 1)
        with contextlib.closing(Client(cluster.nodes[0].mqtt_port, "sensor")) as client:
            client.publish("plant/valve", b"open", qos=1, packet_id=1, retain=True)
            client.expect(PUBACK, 1)
        for node in cluster.nodes:
            for partition in range(3):
                shows(node, "/ui/records?topic=raw", f"in {partition}")
            shows(node, "/ui/groups", "historian 1 Empty")
            shows(node, "/ui/mqtt", "plant/valve")
            shows(node, "/ui/cluster", "3 of 3")
        leader = cluster.leader("raw", 1)
        other = cluster.others(leader)[0]
        assert "at offset 2" in act(other, "produce?topic=raw", partition=1, value="forwarded")
        assert get(other, "/ui/topics", filter="raw").rows[0][2] == "7"
        leader.kill()
        shows(other, "/ui/records?topic=raw", "forwarded")
        shows(other, "/", f"nothing responds at {leader.rpc_address}: start Sluice there")
