"""Orders from the centre to one site."""

import json
import random
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, free_port, loop_disk, run_sluice, wait_until
from support.cluster import Cluster
from support.kafka_cluster import KafkaCluster
from support.orders import Operator, make_key, now_ms, rejected, sign
from support.producers import deliver, produce
from support.relay import Relay
from support.rules import findings
from support.site_settings import apply, export, reload, reloadable
from support.transforms import read, read_until, texts
from support.wall_clock import WallClock

SITE = "plant-7"
TOPIC = f"{SITE}.sluice-orders"


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    with KafkaCluster(tmp_path_factory.mktemp("kafka"), 1) as cluster:
        yield cluster


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


@pytest.fixture(params=["sluice", "apache"])
def any_operator(request, tmp_path):
    """An operator at either kind of centre, and the name of a site that is new there."""
    if request.param == "sluice":
        return request.getfixturevalue("operator"), SITE
    return Operator(tmp_path, request.getfixturevalue("kafka")), f"plant-{now_ms()}"


def at_centre(operator, *arguments):
    return run_sluice(*arguments, "--brokers", operator.centre.bootstrap)


def audited(gateway):
    return [json.loads(text) for text in texts(read(gateway, "__sluice_audit"))]


def apply_body(text, **fields):
    return json.dumps({"text": text} | fields)


@pytest.mark.default
def test_a_site_is_questioned_and_changed_and_each_order_is_audited(operator):
    with operator.gateway(SITE) as gateway:
        text = operator.run("get", "site", SITE).stdout
        assert text == export(gateway)
        changed = text.replace("linger.ms = 10", "linger.ms = 20")
        state, details = operator.apply(SITE, changed, "--dry-run")
        assert (state, export(gateway)) == ("checked", text) and "+ linger.ms = 20" in details
        assert operator.apply(SITE, changed)[0] == "applied"
        assert "linger.ms = 20" in export(gateway)
        assert operator.apply(SITE, changed)[0] == "unchanged"
        records = wait_until(lambda: len(audited(gateway)) >= 3 and audited(gateway), "the audit")
        assert [record["request"] for record in records] == ["GET /site", *["POST /site/apply"] * 2]
        assert {record["user"] for record in records} == {
            f"fleet-key:{operator.public_keys[0][:12]}"
        }
        (order,) = (one for one in operator.records(SITE) if one.key == b"settings")
        serial = json.loads(order.value[65:])["serial"]
        assert f"order {serial}, revision 1: change mirror hq" == records[2]["detail"]
        wait_until(lambda: [row["order_serial"] for row in operator.status()] == [serial], "status")


def test_every_request_returns_what_the_local_command_does(any_operator):
    operator, site = any_operator
    with operator.gateway(site) as gateway:
        gateway.cli("topic", "create", "raw")
        produce(gateway, "raw", ["a", "b"])
        read_until(operator.centre, f"{site}.raw", "b")
        for subject, sign_of_it in [
            ("status", "orders"),
            ("losses", "No losses"),
            ("mirrors", f"{site}.raw"),
            ("readers", "mirror  hq"),
        ]:
            assert sign_of_it in operator.run("get", subject, site).stdout
        replay = ["hq", "--topic=raw", "--from=start", "--output=json"]
        local = gateway.cli("mirror", "replay", *replay, "--dry-run").stdout
        assert operator.run("replay", site, *replay).stdout == local
        wait_until(lambda: texts(read(operator.centre, f"{site}.raw")) == list("abab"), "a replay")
        assert "QUEUED" in operator.run("retry", site, "hq").stdout
        for command in (["retry"], ["replay", "--from=start"]):
            failed = operator.run(*command, site, "cloud", "--kind=bridge", check=False)
            assert failed.returncode == 1 and "bridge cloud" in failed.stderr
        assert operator.apply(site, "# No mirror.\n")[0] == "applied"
        produce(gateway, "raw", ["c"])
        forgotten = operator.run("forget", site, "hq", "--output=json").stdout
        assert json.loads(forgotten) == [{"topic": "raw", "undelivered_records": 1}]


def test_the_next_order_repairs_whatever_an_order_has_broken(any_operator):
    operator, site = any_operator
    usual, values = operator.mirror(site), []
    with operator.gateway(site) as gateway:
        gateway.cli("topic", "create", "raw")

        def write(*new):
            values.extend(new)
            produce(gateway, "raw", new)

        def arrived():
            return texts(read(operator.centre, f"{site}.raw"))

        write("first")
        wait_until(arrived, "the first record")
        for number, broken in enumerate(
            [
                "# No mirror.\n",
                operator.mirror(site, target="plnat.{site}.{topic}"),
                operator.mirror(site, site=f"other-{site}", topics=["none"]),
                operator.mirror(site, rate_bytes_per_second=100, windows=["03:00-03:01"]),
            ]
        ):
            assert operator.apply(site, broken)[0] == "applied"
            write(f"during {number}")
            gateway.kill()
            gateway.start()
            assert operator.apply(site, usual)[0] == "applied"
            wait_until(lambda: arrived() == values, f"the repair of {broken}")

        operator.run("pause", site, "hq")
        write("paused")
        assert "paused" in operator.run("get", "mirrors", site).stdout
        operator.run("resume", site, "hq")
        capped = operator.mirror(site, month_bytes_max="1Mi", compression="none")
        assert operator.apply(site, capped)[0] == "applied"
        for _ in range(8):
            write(random.randbytes(200_000).hex())
        wait_until(lambda: "month.bytes.max" in gateway.status_text(), "the cap to be spent")
        assert operator.apply(site, usual)[0] == "applied"
        wait_until(lambda: arrived() == values, "every record once")


def test_bad_orders_change_nothing_and_are_counted(any_operator):
    operator, site = any_operator
    limit = "max.message.bytes=9000000"
    at_centre(operator, "topic", "create", f"{site}.sluice-orders", "-c", limit)
    make_key(stranger := operator.directory / "stranger.key")
    empty, key = apply_body("#"), operator.key
    with operator.gateway(site) as gateway:
        assert operator.apply(site, operator.mirror(site, linger_ms=11))[0] == "applied"
        earlier = operator.records(site)[0].value
        assert operator.apply(site, operator.mirror(site, linger_ms=12))[0] == "applied"
        before, serial, counts = export(gateway), now_ms(), {}
        valid = sign(key, site, "settings", serial, "POST /site/apply", empty)
        forced = apply_body("#", force=True)
        for reason, slot, value in [
            ("signature", "settings", sign(stranger, site, "settings", serial, "GET /", empty)),
            ("signature", "settings", valid.replace(b"#", b";")),
            ("foreign", "settings", sign(key, "b", "settings", serial, "POST /site/apply", empty)),
            ("foreign", "request", valid),
            ("old", "settings", earlier),
            ("malformed", "settings", b"\x02" + valid[1:]),
            ("oversized", "settings", valid + b" " * 300_000),
            ("oversized", "settings", valid + b" " * 5_000_000),
            ("forbidden", "request", sign(key, site, "request", serial, "POST /site/rollback")),
            (
                "forbidden",
                "settings",
                sign(key, site, "settings", serial, "POST /site/apply", forced),
            ),
        ]:
            operator.inject(site, slot, value)
            counts[reason] = counts.get(reason, 0) + 1
            wait_until(lambda: rejected(gateway) == counts, f"the counts {counts}")
        assert operator.result(site, "request", serial)["status"] == 403
        assert export(gateway) == before
        assert "an order was rejected" in findings(gateway, "orders")[0]
        assert operator.apply(site, operator.mirror(site, linger_ms=13))[0] == "applied"
        wait_until(lambda: not findings(gateway, "orders"), "the end of the warning")


def test_the_spare_key_retires_a_stolen_one(operator):
    with operator.gateway(SITE) as gateway:
        operator.run("get", "status", SITE)
        theft = sign(operator.key, SITE, "settings", 2**64 - 1, "POST /site/apply", apply_body("#"))
        operator.inject(SITE, "settings", theft)
        assert operator.result(SITE, "settings", 2**64 - 1)["status"] == 200
        assert operator.apply(SITE, operator.mirror(SITE), key=operator.spare)[0] == "applied"
        # The site remembers that without the topic.
        gateway.kill()
        at_centre(operator, "topic", "delete", TOPIC)
        gateway.start()
        assert operator.run("pause", SITE, "hq", "--timeout=1s", check=False).returncode == 1
        operator.inject(SITE, "settings", theft)
        wait_until(lambda: rejected(gateway) == {"retired": 2}, "both orders to be rejected")
        assert "[[mirror]]" in export(gateway) and "paused" not in gateway.status_text()


def test_refusals_and_local_changes(operator):
    with reloadable(operator.gateway(SITE)) as gateway:
        secret = operator.mirror(SITE, proxy_url="http://127.0.0.1:1", proxy_username="a")
        state, details = operator.apply(SITE, secret + 'proxy.password.file = "/etc/shadow"\n')
        assert state == "refused" and "site.files.dir" in details
        with Broker(operator.directory / "second") as second:
            second.stop()
            moved = operator.mirror(SITE) + operator.mirror(
                SITE, name="b", bootstrap=second.bootstrap
            )
            state, details = operator.apply(SITE, moved)
            assert state == "retrying" and "cannot connect" in details
            second.start()
            wait_until(lambda: second.bootstrap in export(gateway), "the retry")
        apply(gateway, operator.mirror(SITE, linger_ms=1))
        wait_until(lambda: operator.status()[0]["changed_locally"], "the local change to show")
        for flags in ([], ["--dry-run"]):
            state, details = operator.apply(SITE, operator.mirror(SITE), *flags)
            assert state == "refused" and "--overwrite" in details
        assert "linger.ms = 1\n" in export(gateway)
        assert operator.apply(SITE, operator.mirror(SITE), "--overwrite")[0] == "applied"
        gateway.tables = operator.mirror(SITE, compression="lz4")
        assert reload(gateway) is None
        assert operator.apply(SITE, operator.mirror(SITE, linger_ms=2))[0] == "refused"


def test_overwrite_repairs_a_local_change_that_has_stopped_the_status_records(operator):
    with operator.gateway(SITE) as gateway:
        assert operator.apply(SITE, operator.mirror(SITE))[0] == "applied"
        for _ in range(2):
            apply(gateway, "# No mirror.\n")
            assert operator.apply(SITE, operator.mirror(SITE), "--overwrite")[0] == "applied"
            assert "[[mirror]]" in export(gateway)


def test_a_large_response_arrives_whole_and_compressed(any_operator):
    operator, site = any_operator
    with operator.gateway(site) as gateway:
        at_centre(operator, "topic", "create", f"{site}.raw", "--partitions=1")
        gateway.cli("topic", "create", "raw", "--partitions=400")

        def lanes():
            # While the partitions are opened, the route may time out.
            return gateway.admin("GET", "/mirrors")[1].count(f"{site}.raw")

        wait_until(lambda: lanes() == 400, "all partitions to be mirrored")
        assert operator.run("get", "mirrors", site).stdout.count(f"{site}.raw") == 400
        # The gateway reads its own result before the next order.
        operator.run("get", "site", site)
        assert gateway.metrics().total("sluice_orders_link_bytes_total") < 50_000
        assert rejected(gateway) == {}


def test_the_connection_follows_the_files_without_a_warning(operator):
    relay = Relay(operator.centre.bootstrap)
    with reloadable(operator.gateway(SITE)) as gateway:
        assert operator.apply(SITE, "# No mirror.\n")[0] == "applied"
        gateway.tables = operator.mirror(SITE, bootstrap=f"127.0.0.1:{free_port()}")
        assert reload(gateway) is None
        assert "cannot reach" in wait_until(lambda: findings(gateway, "orders"), "a warning")[0]
        gateway.tables = operator.mirror(SITE, bootstrap=relay.bootstrap)
        assert reload(gateway) is None
        operator.run("get", "status", SITE)
        assert relay.connections > 0 and not findings(gateway, "configuration")
    relay.close()


def test_nothing_secret_or_malformed_is_published(operator):
    module = '[[transform]]\nname = "t"\nfile = "/m.wasm"\non = "ingest"\ninput.topic = "raw"\n'
    for name, text, cause in [
        (SITE, module + 'var.SALT = "secret"\n', "not encrypted"),
        (SITE, "memory = 1\n", "not a site setting"),
        (SITE, "\n", "is empty"),
        (SITE, operator.mirror(SITE, target="{site}.sluice-orders"), "reserved for orders"),
        ("plant 7", "#", "named after its site"),
    ]:
        files = [operator.write("good", "#"), operator.write(name, text)]
        result = operator.run("apply", *files, check=False)
        assert result.returncode == 2 and cause in result.stderr, result.stderr
    assert "sluice-orders" not in at_centre(operator, "topic", "list").stdout
    assert make_key(operator.key) == operator.public_keys[0]
    assert operator.key.stat().st_mode & 0o077 == 0


def test_a_node_without_what_orders_need_does_not_start(operator):
    for settings, tables, cause in [
        ({}, "", "fleet.mirror"),
        ({"fleet.mirror": "other"}, operator.mirror(SITE), "named other"),
        ({}, operator.mirror("plant 7"), "fleet.site"),
        ({"fleet.keys": "abc"}, operator.mirror(SITE), "64 hexadecimal digits"),
    ]:
        broker = Broker(operator.directory / cause, operator.node_settings() | settings, tables)
        assert broker.try_start() == 2 and cause in broker.log()


def test_mirrors_and_downlinks_leave_the_topic_alone(operator):
    keys = {"topics": ["*"], "downlink_topics": [f"{SITE}.s*"]}
    at_centre(operator, "topic", "create", f"{SITE}.setpoints")
    operator.run("get", "status", SITE, "--timeout=0s", check=False)
    with operator.gateway(SITE, **keys) as gateway:
        for topic in ("sluice-orders", "raw"):
            gateway.cli("topic", "create", topic)
            produce(gateway, topic, ["local"], key=b"settings")
        read_until(operator.centre, f"{SITE}.raw", "local")
        wait_until(lambda: "setpoints" in gateway.cli("topic", "list").stdout, "the downlink")
        operator.run("get", "status", SITE)
        assert TOPIC not in gateway.cli("topic", "list").stdout
        assert b"local" not in [record.value for record in operator.records(SITE)]


def test_a_recreated_topic_and_a_restored_gateway(any_operator):
    operator, site = any_operator
    with operator.gateway(site) as gateway:
        gateway.cli("topic", "create", "raw")
        produce(gateway, "raw", ["a"])
        read_until(operator.centre, f"{site}.raw", "a")
        assert operator.apply(site, operator.mirror(site, linger_ms=11))[0] == "applied"
        gateway.stop()
        shutil.copytree(gateway.data_dir, backup := operator.directory / "backup")
        gateway.start()
        operator.run("get", "site", site)
        at_centre(operator, "topic", "delete", f"{site}.sluice-orders")
        assert operator.apply(site, operator.mirror(site, linger_ms=12))[0] == "applied"
        operator.run("pause", site, "hq")
        gateway.stop()
        shutil.rmtree(gateway.data_dir)
        backup.rename(gateway.data_dir)
        gateway.start()
        wait_until(lambda: "linger.ms = 12" in export(gateway), "the settings to be applied again")
        assert "paused" not in operator.run("get", "mirrors", site).stdout


def test_a_restored_centre_does_not_take_its_last_order_for_the_sites_settings(operator):
    centre, earlier = operator.centre, operator.mirror(SITE, linger_ms=11)
    at_centre(operator, "topic", "create", "sluice-fleet")
    with operator.gateway(SITE) as gateway:
        assert operator.apply(SITE, earlier)[0] == "applied"
        centre.stop()
        shutil.copytree(centre.data_dir, backup := operator.directory / "backup")
        centre.start()
        assert operator.apply(SITE, operator.mirror(SITE, linger_ms=12))[0] == "applied"
        *_, order = (record for record in operator.records(SITE) if record.key == b"settings")
        serial = str(json.loads(order.value[65:])["serial"])
        centre.stop()
        shutil.rmtree(centre.data_dir)
        backup.rename(centre.data_dir)
        centre.start()
        wait_until(lambda: serial in "".join(texts(read(centre, "sluice-fleet"))), "a status")
        assert operator.apply(SITE, earlier)[0] == "applied"
        assert "linger.ms = 11" in export(gateway)


def test_a_file_that_was_copied_from_another_site_is_not_sent(operator):
    at_centre(operator, "topic", "create", "sluice-fleet")
    with operator.gateway(SITE), operator.gateway("plant-8"):
        wait_until(
            lambda: len({record.key for record in read(operator.centre, "sluice-fleet")}) == 2,
            "the status records",
        )
        file = operator.write(SITE, operator.mirror("plant-8"))
        result = operator.run("apply", file, check=False)
        assert result.returncode == 2 and "another site of the fleet" in result.stderr
        assert not operator.records(SITE)
        assert operator.apply(SITE, operator.mirror("unused"))[0] == "applied"


def test_a_gateway_that_returns_with_its_clock_at_1970_takes_the_newest_order(any_operator):
    operator, site = any_operator
    gateway, clock = operator.gateway(site), WallClock(operator.directory)
    clock.boot(1000 - time.time())
    gateway.environment |= clock.environment
    month_ago = now_ms() - 31 * 86_400_000
    operator.run("get", "site", site, "--timeout=0s", check=False)
    for number in (11, 12):
        body = apply_body(operator.mirror(site, linger_ms=number))
        order = sign(operator.key, site, "settings", month_ago + number, "POST /site/apply", body)
        operator.inject(site, "settings", order)
    with gateway:
        assert operator.result(site, "settings", month_ago + 12)["status"] == 200
        assert "revision 1" in export(gateway) and "linger.ms = 12" in export(gateway)
        assert rejected(gateway) == {}


@pytest.mark.parametrize("has_disks", [False, True], ids=["kills", "power cuts"])
def test_three_nodes_apply_each_order_once_through_crashes(operator, has_disks):
    if has_disks and (reason := loop_disk.why_not()):
        pytest.skip(reason)
    cluster = Cluster(operator.directory / "site", 3, operator.node_settings(), disks=has_disks)
    for node in cluster.nodes:
        node.tables = operator.mirror(SITE)
    chance = random.Random(7)
    with cluster, ThreadPoolExecutor(1) as pool:
        for number in range(1, 7):
            text = operator.mirror(SITE, linger_ms=100 + number)
            applying = pool.submit(operator.apply, SITE, text)
            if number > 2:
                time.sleep(chance.uniform(0.2, 1.5))
                victims = chance.choice([cluster.nodes, [chance.choice(cluster.nodes)]])
                if has_disks:
                    cluster.cut_power(*victims)
                for victim in victims:
                    victim.kill()
                cluster.start()
            assert applying.result()[0] in (["applied", "retrying"] if number > 2 else ["applied"])
            for node in cluster.nodes:
                wanted = (f"revision {number}.", f"linger.ms = {100 + number}")
                wait_until(lambda: all(one in export(node) for one in wanted), f"{wanted}")  # noqa: B023
        cluster.cli("topic", "create", "raw")
        deliver(cluster, "raw", ["a"])
        read_until(operator.centre, f"{SITE}.raw", "a")
        operator.run("replay", SITE, "hq", "--topic=raw", "--from=start")
        wait_until(lambda: len(read(operator.centre, f"{SITE}.raw")) > 1, "the replay")
        # A site without a majority can still be questioned.
        for node in cluster.nodes[1:]:
            node.kill()
        assert "NOT WELL" in operator.run("get", "status", SITE).stdout
        assert texts(read(operator.centre, f"{SITE}.raw")) == ["a", "a"]


def test_a_request_that_a_crash_interrupts_is_not_repeated(operator):
    relay = Relay(operator.centre.bootstrap)
    operator.centre.stop()
    operator.centre.settings["kafka.advertise"] = relay.bootstrap
    operator.centre.start()
    with operator.gateway(SITE, bootstrap=relay.bootstrap, status_interval="off") as gateway:
        operator.run("get", "site", SITE)
        relay.arm("drop")
        serial = now_ms()
        order = sign(operator.key, SITE, "request", serial, "POST /mirrors/hq/pause")
        operator.inject(SITE, "request", order)
        wait_until(lambda: "paused" in gateway.status_text(), "the pause")
        gateway.cli("mirror", "resume", "hq")
        gateway.send_signal(signal.SIGKILL)
        gateway.start()
        assert "outcome is unknown" in operator.result(SITE, "request", serial)["body"]
        assert "paused" not in gateway.status_text()
    relay.close()


def test_waiting_for_orders_costs_less_than_3_mb_a_month(any_operator):
    operator, site = any_operator
    with operator.gateway(site) as gateway:

        def link_bytes():
            return gateway.metrics().total("sluice_orders_link_bytes_total")

        for topic in ("missing", "present"):
            time.sleep(2.5)
            before = link_bytes()
            per_fetch = wait_until(lambda: link_bytes() - before, "a fetch")  # noqa: B023
            time.sleep(0.3)
            per_fetch = link_bytes() - before
            # A request and a response in TLS 1.3 add 22 bytes each.
            monthly = (per_fetch + 44) * 12 * 24 * 31
            print(f"topic {topic}: {per_fetch} bytes a fetch, {monthly / 1e6:.2f} MB a month")
            assert monthly < 3e6
            operator.run("get", "site", site)


def test_a_gateway_without_keys_fetches_nothing(operator):
    with Broker(operator.directory / SITE, {}, operator.mirror(SITE)) as gateway:
        result = operator.run("get", "status", SITE, "--timeout=3s", check=False)
        assert result.returncode == 1 and "fleet.keys" in result.stderr
        assert "sluice_orders" not in gateway.admin("GET", "/metrics")[1]
        assert "audit" not in gateway.cli("topic", "list", "--internal").stdout


def test_orders_arrive_although_the_first_bootstrap_broker_is_cut_off(tmp_path, make_cluster):
    centre = make_cluster(namespaces=True)
    first, second, _ = centre.nodes
    operator = Operator(tmp_path, second)
    text = operator.mirror("plant", bootstrap=centre.bootstrap)
    with operator.gateway("plant", bootstrap=centre.bootstrap) as gateway:
        assert operator.apply("plant", text)[0] == "applied"
        gateway.stop()
        centre.isolate(first)

        def lists_only_itself():
            return len(centre.ask("Metadata", 9, via=first, topics=[]).brokers) == 1

        wait_until(lists_only_itself, "the isolation")
        gateway.start()
        assert operator.apply("plant", text + 'compression = "gzip"\n')[0] == "applied"
