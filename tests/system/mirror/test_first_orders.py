"""A new gateway sends no records before it has read and applied its orders."""

import shutil

import pytest

from support import Broker, free_port, wait_until
from support.cluster import Cluster
from support.forwarding import LimitedBroker, bridge_table
from support.orders import Operator
from support.producers import produce, publish
from support.rules import findings
from support.s3 import Bucket
from support.secure import Site, table
from support.transforms import read, read_until, texts

SITE = "plant-7"
TARGET = f"{SITE}.raw"
ORIGINAL, REDACTED = '{"who":"ada"}', '{"who":null}'
REDACTION = table(
    "transform",
    {"name": "hide", "builtin": "redact", "var.FIELDS": "who", "input.topic": "raw"}
    | {"on": "mirror", "mirror": "hq"},
)
HELD = "records are held back until this new gateway has read and applied its orders"
RARELY = {"fleet.interval": "1h"}


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TARGET, "sluice-fleet")
        yield Operator(tmp_path, centre)


def is_holding(gateway):
    return any(HELD in detail for detail in findings(gateway, "orders"))


def store_reading(gateway):
    gateway.cli("produce", "raw", stdin=ORIGINAL + "\n")


def leave_order(operator, text):
    operator.run("apply", operator.write(SITE, text), "--timeout=1s", check=False)
    assert operator.records(SITE)


@pytest.mark.parametrize("has_run_without_bundle", [False, True])
def test_a_new_card_waits_for_a_late_link_also_after_a_restart(operator, has_run_without_bundle):
    centre = operator.centre
    with operator.gateway(SITE) as gateway:
        assert operator.apply(SITE, operator.mirror(SITE) + REDACTION)[0] == "applied"
    shutil.rmtree(gateway.data_dir)
    centre.stop()
    if has_run_without_bundle:
        with Broker(operator.directory / SITE) as packaged:
            packaged.stop()
    gateway.settings |= RARELY
    with gateway:
        store_reading(gateway)
        gateway.kill()
        gateway.start()
        wait_until(lambda: is_holding(gateway), "the warning")
        assert HELD in " ".join(gateway.cli("status", check=False).stdout.split())
        centre.start()
        assert read_until(centre, TARGET, REDACTED) == [REDACTED]
        wait_until(lambda: not findings(gateway, "orders"), "the end of the warning")
        assert not (gateway.data_dir / "sluice.awaiting-orders").exists()


def test_bridges_and_the_bucket_wait_until_the_centre_says_that_there_are_no_orders(operator):
    operator.centre.stop()
    with Bucket(operator.directory) as bucket, LimitedBroker() as hub:
        gateway = operator.gateway(SITE)
        gateway.settings |= bucket.settings | RARELY
        gateway.tables += bridge_table(hub.port)

        def uploads():
            return [key for key, body in bucket.objects.copy().items() if b"ada" in body]

        with gateway:
            gateway.cli("topic", "create", "raw", "-c", "remote.storage.enable=true")
            produce(gateway, "raw", [ORIGINAL])
            publish(gateway.mqtt_port, [("plant/1", ORIGINAL.encode())], retain=True)
            wait_until(lambda: HELD in gateway.admin("GET", "/mqtt")[1], "the refused read")
            assert HELD in gateway.cli("tier", "flush", check=False).stderr
            assert not hub.arrivals and not uploads()
            operator.centre.start()
            read_until(operator.centre, TARGET, ORIGINAL)
            wait_until(lambda: hub.arrivals, "the held message")
            gateway.cli("tier", "flush")
            assert len(uploads()) >= 2


def test_status_records_leave_while_the_ordered_settings_cannot_be_applied(operator):
    ordered = operator.mirror(SITE) + REDACTION
    dead = operator.mirror(SITE, name="dead", bootstrap=f"127.0.0.1:{free_port()}", topics=["x"])
    leave_order(operator, ordered + dead)
    with operator.gateway(SITE) as gateway:
        store_reading(gateway)
        wait_until(lambda: HELD in gateway.admin("GET", "/mirrors")[1], "the refused read")
        wait_until(lambda: HELD in "".join(texts(read(operator.centre, "sluice-fleet"))), "status")
        assert not read(operator.centre, TARGET)
        assert operator.apply(SITE, ordered)[0] == "applied"
        assert read_until(operator.centre, TARGET, REDACTED) == [REDACTED]


def test_settings_that_are_refused_for_good_end_the_wait(operator):
    leave_order(operator, operator.mirror(SITE) + REDACTION.replace('"hq"', '"missing"'))
    with operator.gateway(SITE) as gateway:
        store_reading(gateway)
        read_until(operator.centre, TARGET, ORIGINAL)


def test_a_site_that_may_not_read_its_orders_forwards_unless_it_is_new(tmp_path):
    with Site(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TARGET)
        centre.add_user("ada")
        centre.allow("ada", "write,describe,read", "--topic", TARGET)
        operator = Operator(tmp_path, centre)
        login = {"security_protocol": "SASL_SSL", "ssl_ca_location": str(centre.authority)}
        login |= {"sasl_mechanism": "SCRAM-SHA-512", "sasl_username": "ada"}
        login |= {"sasl_password_file": str(centre.password_file)}
        gateway = operator.gateway(SITE, bootstrap=centre.address("sasl"), **login)
        gateway.settings |= RARELY
        with gateway:
            store_reading(gateway)
            (detail,) = wait_until(lambda: findings(gateway, "orders"), "the warning")
            assert HELD in detail and "AUTHORIZATION_FAILED" in detail
            assert not read(centre, TARGET)
            for keys in ("off", operator.public_keys):
                gateway.stop()
                gateway.settings["fleet.keys"] = keys
                gateway.start()
            gateway.cli("produce", "raw", stdin="later\n")
            assert read_until(centre, TARGET, "later") == [ORIGINAL, "later"]
            (detail,) = wait_until(lambda: findings(gateway, "orders"), "the warning")
            assert "cannot take orders" in detail and "AUTHORIZATION_FAILED" in detail


@pytest.mark.parametrize("first_destination", ["mirror", "bridge"])
def test_a_directory_that_has_forwarded_does_not_wait(operator, first_destination):
    operator.centre.stop()
    with LimitedBroker() as hub:
        tables = {"mirror": operator.mirror(SITE), "bridge": bridge_table(hub.port)}
        with Broker(operator.directory / SITE, {}, tables[first_destination]) as gateway:
            publish(gateway.mqtt_port, [("plant/1", b"1")])
            wait_until(lambda: hub.arrivals or first_destination == "mirror", "the first message")
            gateway.stop()
            gateway.settings |= operator.node_settings()
            gateway.tables = "".join(tables.values())
            gateway.start()
            publish(gateway.mqtt_port, [("plant/1", b"2")])
            wait_until(lambda: b"2" in hub.first_copies(), "the second message")
            assert not is_holding(gateway)


def test_all_nodes_of_a_new_cluster_wait_and_a_later_node_does_not(operator):
    centre = operator.centre
    leave_order(operator, operator.mirror(SITE) + REDACTION)
    centre.stop()
    site = Cluster(operator.directory / "site", settings=operator.node_settings() | RARELY)
    for node in site.nodes:
        node.tables = operator.mirror(SITE)
    with site:
        site.cli("topic", "create", "raw", "--partitions=3")
        for partition in range(3):
            site.cli("produce", "raw", f"--partition={partition}", stdin=ORIGINAL + "\n")
        wait_until(lambda: all(map(is_holding, site.nodes)), "the warnings")
        centre.start()
        wait_until(lambda: len(read(centre, TARGET)) == 3, "the held records")
        assert texts(read(centre, TARGET)) == [REDACTED] * 3
        centre.stop()
        site.wipe(new := site.nodes[2])
        site.start(new)
        mark = new.data_dir / "sluice.awaiting-orders"
        wait_until(lambda: not mark.exists(), "the new node to find the ordered settings")
