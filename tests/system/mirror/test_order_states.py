"""What became of a site's newest order, in its own status and in `sluice fleet status`."""

import json
import subprocess
import threading

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.fleet_status import TOPIC, exporter, simulate
from support.old_releases import old_binary
from support.ordered_modules import MISSING_MODULE, leave_order
from support.orders import Operator
from support.page import request
from support.producers import produce
from support.scripted_broker import ScriptedBroker
from support.site_settings import apply
from support.transforms import read, texts

SITE = "plant-7"
CHECK = "ordered settings"


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


def own_warning(gateway):
    checks = gateway.admin_json("/status")["checks"]
    return next((check["detail"] for check in checks if check["name"] == CHECK), None)


def listed(operator, state):
    """Waits until the site's newest order has this state, and returns its row."""

    def find():
        return next((row for row in operator.status() if row["newest_order_state"] == state), None)

    return wait_until(find, f"an order that is {state}")


def names(row):
    return [finding["name"] for finding in row["findings"]]


def refuse(operator):
    assert operator.apply(SITE, operator.mirror(SITE) + MISSING_MODULE)[0] == "refused"


@pytest.mark.default
def test_a_refusal_warns_after_a_restart_until_later_settings_are_ordered(operator):
    with operator.gateway(SITE) as gateway:
        refuse(operator)
        assert "missing.wasm" in own_warning(gateway)
        row = listed(operator, "refused")
        assert "missing.wasm" in row["newest_order_reason"] and names(row).count(CHECK) == 1
        gateway.stop()
        operator.centre.stop()
        gateway.start()
        assert "missing.wasm" in own_warning(gateway)
        gateway.stop()
        operator.centre.start()
        leave_order(operator, SITE, operator.mirror(SITE))
        assert CHECK not in names(listed(operator, "waiting"))
        gateway.start()
        assert CHECK not in names(listed(operator, "in force"))
        assert own_warning(gateway) is None


def test_requests_and_dry_runs_neither_raise_nor_end_it_and_a_local_apply_ends_it(operator):
    good = operator.mirror(SITE, linger_ms=20)
    with operator.gateway(SITE) as gateway:
        assert operator.apply(SITE, good + MISSING_MODULE, "--dry-run")[0] == "refused"
        assert operator.run("pause", SITE, "absent", check=False).returncode == 1
        assert own_warning(gateway) is None
        assert wait_until(operator.status, "a status record")[0]["newest_order_state"] is None
        refuse(operator)
        assert operator.apply(SITE, good, "--dry-run")[0] == "checked"
        assert "missing.wasm" in operator.run("get", "status", SITE, check=False).stdout
        assert listed(operator, "refused")["state"] == "warning"
        apply(gateway, good)
        assert own_warning(gateway) is None
        gateway.stop()
        gateway.start()
        operator.run("get", "site", SITE)
        assert own_warning(gateway) is None
        assert CHECK not in names(listed(operator, "superseded"))


def test_a_rollout_does_not_take_an_earlier_refusal_for_the_normal_state(operator):
    operator.centre.cli("topic", "create", TOPIC)
    with operator.gateway(SITE) as gateway:
        gateway.cli("topic", "create", "raw")
        refuse(operator)
        wait_until(lambda: CHECK in str(texts(read(operator.centre, TOPIC))), "its report")
        file = operator.write(SITE, operator.mirror(SITE, linger_ms=20))
        operator.run("apply", file, "--first=1", "--watch=1s")
        order = [record for record in operator.records(SITE) if record.key == b"settings"][-1]
        before = json.loads(order.value[65:])["rollout"]["before"]
        assert (before["level"], before["problems"]) == ("ok", 0)


def test_sites_and_readers_of_the_last_release_work_with_this_one(operator):
    gateway = operator.gateway(SITE)
    gateway.program = old_binary()
    with gateway:
        assert operator.apply(SITE, operator.mirror(SITE))[0] == "applied"
        listed(operator, "in force")
        refuse(operator)
        row = listed(operator, "refused")
        assert row["state"] == "warning" and "missing.wasm" in row["problem"]
        gateway.stop()
        gateway.program = None
        gateway.start()
        assert "missing.wasm" in wait_until(lambda: own_warning(gateway), "the earlier refusal")
        command = [old_binary(), "fleet", "status", "--brokers", operator.centre.bootstrap]
        wait_until(lambda: b"was refused" in subprocess.check_output(command), "the old reader")


def test_a_site_of_the_last_release_with_another_name_in_orders_is_unknown(operator, tmp_path):
    settings = operator.node_settings() | {"fleet.site": "other"}
    gateway = Broker(tmp_path / SITE, settings, operator.mirror(SITE))
    gateway.program = old_binary()
    with gateway:
        assert operator.apply("other", operator.mirror(SITE))[0] == "applied"
        assert operator.apply("other", operator.mirror(SITE) + MISSING_MODULE)[0] == "refused"
        [row] = wait_until(lambda: [row for row in operator.status() if row["order_serial"]], "it")
        assert row["newest_order_state"] == "unknown"


def test_the_advice_names_the_cause_of_a_dead_letter(operator):
    operator.centre.cli("topic", "create", f"{SITE}.raw", "-c", "max.message.bytes=200")
    with operator.gateway(SITE, compression="none") as gateway:
        gateway.cli("topic", "create", "raw")
        produce(gateway, "raw", ["x" * 1000])
        [letter] = wait_until(lambda: read(gateway, "raw.dead-letter"), "the dead letter")
        cause = dict(letter.headers)["_error"].decode()

        def advice():
            return run_sluice("fleet", "status", SITE, *operator.flags(), check=False).stdout

        wait_until(lambda: cause in advice(), "the cause")
        assert f"sluice fleet retry {SITE} hq --key {operator.key} --brokers" in advice()


def test_the_server_fetches_each_order_once(tmp_path):
    fetched = []

    def note(request, forward):
        response = forward()
        partitions = (partition for topic in response.responses for partition in topic.partitions)
        fetched.extend(bytes(partition.records or b"") for partition in partitions)
        return response

    def count(text):
        return sum(records.count(text) for records in fetched)

    with ScriptedBroker() as proxy, Broker(tmp_path, {"kafka.advertise": proxy.address}) as centre:
        proxy.broker_port = centre.kafka_port
        operator = Operator(tmp_path, centre)
        centre.cli("topic", "create", TOPIC)
        simulate(centre, [(SITE, {})])
        leave_order(operator, SITE, operator.mirror(SITE))
        proxy.handlers["Fetch"] = note
        with exporter(centre) as scrape:
            wait_until(lambda: count(b"/site/apply"), "the first read")
            operator.inject(SITE, "request", b"a later record")
            wait_until(lambda: count(b"a later record"), "the new record")
            simulate(centre, [("other", {})])
            wait_until(lambda: scrape().total("sluice_fleet_gateways") == 2, "a further read")
            assert (count(b"/site/apply"), count(b"a later record")) == (1, 1)


def test_a_read_of_orders_that_hangs_hides_no_gateway_that_falls_silent(tmp_path):
    released, port = threading.Event(), free_port()

    def hold_orders(call, forward):
        if any(topic.name != TOPIC for topic in call.topics):
            released.wait()
        return forward()

    def shows(text):
        return text in request(port, f"/site?name={SITE}").text

    with ScriptedBroker() as proxy, Broker(tmp_path, {"kafka.advertise": proxy.address}) as centre:
        proxy.broker_port = centre.kafka_port
        operator = Operator(tmp_path, centre)
        centre.cli("topic", "create", TOPIC)
        leave_order(operator, SITE, operator.mirror(SITE))
        simulate(centre, [(SITE, {"ttl": 25})])
        proxy.handlers["ListOffsets"] = hold_orders
        with exporter(centre, port) as scrape:
            try:
                wait_until(lambda: shows("All is well"), "the first read")
                wait_until(lambda: shows("has been silent"), "the silence")
                assert scrape().total("sluice_fleet_centre_up") == 1
            finally:
                released.set()
            wait_until(lambda: shows("waiting"), "the order")
