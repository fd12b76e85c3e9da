"""Rollouts to many gateways. FLEET_GATEWAYS sets their number in the large case."""

import contextlib
import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, binary, wait_until
from support.command import environment
from support.orders import Operator
from support.producers import produce
from support.site_settings import export
from support.transforms import read, texts

GATEWAYS = int(os.environ.get("FLEET_GATEWAYS", "100"))


class Fleet:
    """Gateways with one record each, which all report to the centre."""

    def __init__(self, operator, stack, count):
        self.operator = operator
        # A machine with many gateways is slow, which must not look like silence.
        self.keys = {"status_interval": f"{3 + count // 10}s"}
        self.gateways = {}
        for number in range(count):
            site = f"plant-{number:03}"
            gateway = operator.gateway(site, **self.keys)
            gateway.settings["fleet.interval"] = f"{1 + count // 30}s"
            self.gateways[site] = stack.enter_context(gateway)
            gateway.cli("topic", "create", "raw")
            produce(gateway, "raw", ["first"])
        self.wait_for_states(dict.fromkeys(self.gateways, "ok"))

    def wait_for_states(self, wanted):
        def are_reached():
            return (
                wanted.items()
                <= {row["site"]: row["state"] for row in self.operator.status()}.items()
            )

        wait_until(are_reached, f"the states {wanted}", 600)

    def command(self, text_of, flags):
        files = [self.operator.write(site, text_of(site)) for site in self.gateways]
        return [binary(), "fleet", "apply", *files, "--output=json", *flags, *self.operator.flags()]

    def apply(self, text_of, *flags):
        """The result of the command, and the sites in each state."""
        command = self.command(text_of, flags)
        result = subprocess.run(
            command, env=environment(), capture_output=True, text=True, timeout=900, check=False
        )
        assert result.stdout, result.stderr
        states = {}
        for row in json.loads(result.stdout):
            states.setdefault(row["state"], []).append(row["site"])
        return result, states

    def files(self, **keys):
        return lambda site: self.operator.mirror(site, **self.keys | keys)

    def sites_with(self, text):
        running = (pair for pair in self.gateways.items() if pair[1].is_running())
        return [site for site, gateway in running if text in export(gateway)]


@pytest.fixture
def make_fleet(tmp_path):
    with contextlib.ExitStack() as stack:
        centre = stack.enter_context(Broker(tmp_path / "centre", {"memory": "1G"}))
        yield lambda count: Fleet(Operator(tmp_path, centre), stack, count)


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ({"ssl_ca_location": "/etc/shadow", "security_protocol": "SSL"}, "has refused"),
        ({"status_interval": "off"}, "has fallen silent"),
        ({"target": "missing.{topic}", "create_topics": False}, "has become worse"),
    ],
    ids=["refusal", "silence", "worse"],
)
def test_a_rollout_stops_at_its_first_site_also_when_it_is_run_again(make_fleet, keys, reason):
    fleet = make_fleet(3)
    for _ in range(2):
        result, states = fleet.apply(fleet.files(**keys), "--first=1", "--watch=100s")
        assert result.returncode == 1 and f"plant-000 {reason}" in result.stderr, result.stderr
        assert states["not sent"] == ["plant-001", "plant-002"]
        assert not fleet.operator.records("plant-001")


def test_a_site_where_the_file_changes_nothing_is_not_among_the_first(make_fleet):
    fleet = make_fleet(4)
    same, bad = fleet.files(), fleet.files(target="missing.{topic}", create_topics=False)
    for _ in range(2):
        result, states = fleet.apply(
            lambda site: (same if site < "plant-002" else bad)(site), "--first=1", "--watch=30s"
        )
        assert result.returncode == 1 and "plant-002 has become worse" in result.stderr, states
        assert states["not sent"] == ["plant-003"]
    assert fleet.apply(same)[0].returncode == 0
    # Only a comment differs, so no site is left to watch.
    result, states = fleet.apply(lambda site: "# New.\n" + same(site), "--first=3", "--watch=1h")
    assert (result.returncode, states) == (0, {"applied": list(fleet.gateways)})


@pytest.mark.parametrize("change", ["rate", "half the rate", "second mirror", "windows", "linger"])
def test_a_rollout_stops_on_a_growing_backlog_that_the_settings_do_not_explain(make_fleet, change):
    fleet = make_fleet(2)
    hour = (time.gmtime().tm_hour + 12) % 24
    second = fleet.files(
        name="b", target="b.{topic}", status_interval="off", rate_bytes_per_second=200
    )
    files = {
        "rate": fleet.files(rate_bytes_per_second=200, status_interval="10s"),
        "half the rate": fleet.files(rate_bytes_per_second=700, status_interval="5s"),
        "second mirror": lambda site: fleet.files()(site) + second(site),
        "windows": fleet.files(windows=[f"{hour:02}:00-{hour:02}:30"]),
        "linger": fleet.files(linger_ms=60_000),
    }[change]
    with ThreadPoolExecutor(1) as pool:
        rollout = pool.submit(fleet.apply, files, "--first=1", "--watch=25s")
        while not rollout.done():
            produce(fleet.gateways["plant-000"], "raw", [os.urandom(200).hex()])
            time.sleep(0.2)
    result, states = rollout.result()
    if change in ("windows", "linger"):
        assert (result.returncode, states) == (0, {"applied": list(fleet.gateways)}), result.stderr
    else:
        assert "its backlog" in result.stderr and states["not sent"] == ["plant-001"]


def test_a_command_whose_order_was_replaced_fails(make_fleet):
    fleet = make_fleet(1)
    operator = fleet.operator
    ((site, gateway),) = fleet.gateways.items()
    gateway.stop()
    with ThreadPoolExecutor(4) as pool:

        def send(*call, **keywords):
            count = len(operator.records(site))
            command = pool.submit(*call, **keywords)
            wait_until(lambda: len(operator.records(site)) > count, "the order")
            return command

        applies = [send(operator.apply, site, operator.mirror(site, linger_ms=ms)) for ms in (1, 2)]
        pause = send(operator.run, "pause", site, "hq", check=False)
        resume = send(operator.run, "resume", site, "hq")
        gateway.start()
    assert [command.result()[0] for command in applies] == ["replaced", "applied"]
    assert (pause.result().returncode, resume.result().returncode) == (1, 0)
    assert "has replaced the order" in pause.result().stderr


def test_an_interrupted_rollout_is_continued(make_fleet):
    fleet = make_fleet(3)
    files = fleet.files(linger_ms=77)
    command = fleet.command(files, ["--first=1", "--watch=1h"])
    with subprocess.Popen(command, env=environment(), stderr=subprocess.PIPE, text=True) as process:
        progress = [process.stderr.readline() for _ in range(3)]
        process.kill()
    assert [line.split()[0] for line in progress] == ["sending", "waiting", "watching"]
    assert fleet.sites_with("= 77") == ["plant-000"]
    result, states = fleet.apply(files, "--first=1", "--watch=1s")
    assert result.returncode == 0 and "watching" in result.stderr
    assert states == {"unchanged": ["plant-000"], "applied": ["plant-001", "plant-002"]}


@pytest.mark.timeout(3600)
def test_a_good_and_a_bad_change_in_a_large_fleet_of_which_a_tenth_is_offline(make_fleet):
    fleet, count = make_fleet(GATEWAYS), max(2, GATEWAYS // 20)
    sites = list(fleet.gateways)
    offline = sites[::10]
    online = [site for site in sites if site not in offline]
    for site in offline:
        fleet.gateways[site].kill()
    fleet.wait_for_states(dict.fromkeys(offline, "silent") | dict.fromkeys(online, "ok"))

    good = fleet.files(linger_ms=77)
    result, states = fleet.apply(good, f"--first={count}", "--watch=5s")
    assert (result.returncode, states) == (0, {"applied": online, "offline": offline}), (
        result.stderr
    )

    result, states = fleet.apply(good, f"--first={count}")
    assert (result.returncode, states) == (0, {"unchanged": online, "offline": offline})

    bad = fleet.files(target="missing.{topic}", create_topics=False)
    result, states = fleet.apply(bad, f"--first={count}", "--watch=5m")
    assert result.returncode == 1 and "has become worse" in result.stderr, result.stderr
    first = [site for site in sites if site not in states["not sent"]]
    assert len(first) == count and not set(first) & set(offline)
    wait_until(lambda: fleet.sites_with("missing.") == first, "only the first sites to change")

    result, states = fleet.apply(good)
    assert (result.returncode, states["applied"]) == (0, first), result.stderr
    for site in offline:
        fleet.gateways[site].start()
    wait_until(lambda: fleet.sites_with("= 77") == sites, "every site to have the good change")
    for site, gateway in fleet.gateways.items():
        produce(gateway, "raw", ["second"])
        wait_until(
            lambda topic=f"{site}.raw": (
                texts(read(fleet.operator.centre, topic)) == ["first", "second"]
            ),
            f"each record of {site} once",
        )
    assert fleet.apply(good, f"--first={count}")[1] == {"unchanged": sites}
