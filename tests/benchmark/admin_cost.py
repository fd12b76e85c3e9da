"""The gate on the cost of an operator's requests. SLUICE names the binary, which may be older.

Each site has one shard, and is large in one respect, such as mirrored partitions or MQTT rules. It
is built at its usual size and at ten times it. `./tests/bench gates` does not include this gate.

CPU is that of the broker and the command until the broker is idle again, the lower of two rounds.
Growth divides it by the CPU time at the usual size, or by 2 ms if that is more. Linear work gives
about 10 and quadratic work 100, and the gate fails above 18.

Two figures of a further round at the large size are only reported. Wait is the longest time from an
MQTT client's PINGREQ to its PINGRESP, with a ping every millisecond. Its target is 20 ms, on an
idle machine. A ping is not stored, so it omits the pause of publishers at a change of the rules.
Stall is the most CPU time that the shard used during one such wait, to within a tick of the
scheduler. It shows whether a long wait was due to the shard or to other processes.
"""

import argparse
import concurrent.futures
import contextlib
import json
import resource
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from support import Broker, free_port, registry, wait_until
from support.activity import sensor
from support.command import run_sluice
from support.kafka import Connection, Record, batch
from support.mqtt_client import PUBACK, Client, publish_packet
from support.secure import Site

FACTOR = 10
# Sorting and cache misses make linear work grow by more than FACTOR. Quadratic work grows by 100.
GROWTH_MAX = 18
# A smaller time at the usual size is mostly noise, and counts as this one.
CPU_FLOOR_MS = 2
# Periodic work takes CPU time too, so the lowest of these rounds counts.
ROUNDS = 2
PING_INTERVAL_SECONDS = 0.001
# The broker is idle once it uses less than a tenth of a core for this time.
IDLE_SECONDS = 0.01
WAIT_TARGET_MS = 20


class NotServedError(Exception):
    """The binary lacks a route or a command, or has failed to serve it."""


class Request(NamedTuple):
    """A row of the table. `prepare` runs before each round, and is not measured."""

    name: str
    send: Callable[[Broker], object]
    prepare: Callable[[Broker], object] = lambda _: None


class Cost(NamedTuple):
    """The CPU time of the broker and the command, and the longest wait of the pinging client."""

    cpu_ms: float
    wait_ms: float
    # The most CPU time that the shard used during one wait. Other processes hardly change it.
    stall_ms: float


Running = Iterator[tuple[Broker, list[Request]]]


def check_status(path: str, status: int) -> None:
    """Raises an error unless a request was served."""
    if status != 200:
        raise NotServedError(f"{path}: status {status}")


def gets(*paths: str) -> list[Request]:
    """GET requests to the admin listener."""

    def get(path: str) -> Request:
        return Request(f"GET {path}", lambda site: check_status(path, site.admin("GET", path)[0]))

    return [get(path) for path in paths]


def run(broker: Broker, line: str, *more: object, stdin: str = "") -> None:
    """Runs a command. Those that give a verdict may find a problem."""
    result = broker.cli(*line.split(), *more, stdin=stdin, check=False)
    if result.returncode != 0 and line in ("status", "doctor") and result.stdout:
        return
    if result.returncode != 0:
        raise NotServedError(f"sluice {line}: {result.stderr}")


def command(line: str, *more: object) -> Request:
    """A command, whose further arguments are not part of its name."""
    return Request(line, lambda broker: run(broker, line, *more))


def offline_mirror() -> str:
    """A mirror of all topics, to a centre that is down."""
    keys = f'bootstrap = "127.0.0.1:{free_port()}"\ntarget = "{{topic}}"\n'
    return f'[[mirror]]\nname = "hq"\nsite = "plant"\n{keys}'


def fill(broker: Broker, topics: list[str], partitions: int) -> None:
    """Appends a record to each partition."""
    records = batch([Record(None, b"1", int(time.time() * 1000))])
    data = [{"index": index, "records": records} for index in range(partitions)]
    with Connection(broker.bootstrap) as connection:
        topic_data = [{"name": name, "partition_data": data} for name in topics]
        response = connection.ask(
            "Produce", 8, transactional_id=None, acks=-1, timeout_ms=60_000, topic_data=topic_data
        )
    codes = {part.error_code for topic in response.responses for part in topic.partition_responses}
    if codes != {0}:
        raise AssertionError(f"failed to produce: error codes {codes}")


def mirrored_partitions(directory: Path, count: int) -> Running:
    """Topics of five partitions, whose records wait for a mirror."""
    topics = [f"line-{number}" for number in range(count // 5)]
    with Broker(directory, tables=offline_mirror()) as broker:
        broker.cli("topic", "create", *topics, "-p", 5)
        fill(broker, topics, 5)
        routes = gets("/status", "/metrics", "/readyz", "/config", "/cluster", "/cluster/moves")
        routes += gets("/mirrors", "/readers", "/tier", "/site", "/site/routes")
        pages = gets("/", "/ui/topics", "/ui/topic?topic=line-1", "/ui/mirrors", "/ui/cluster")
        lines = ["status", "doctor", "topic list", "cluster info", "mirror status"]
        commands = [*map(command, lines), command("topic describe", *topics[::10])]
        commands += [command("mirror pause hq"), command("mirror resume hq")]
        commands += [command("topic alter line-1 --set retention.ms=100000000")]
        yield broker, [*routes, *pages, *commands, apply_rules(broker.tables, 10)]


def lost_partitions(directory: Path, count: int) -> Running:
    """Partitions whose records are trimmed before a mirror has forwarded them."""
    with Broker(directory, tables=offline_mirror()) as broker:
        broker.cli("topic", "create", "lost", "-p", count)
        trim = command("topic trim lost --offset end")
        trim = trim._replace(prepare=lambda _: fill(broker, ["lost"], count))
        routes = gets("/losses", "/ui/losses", "/status", "/metrics")
        yield broker, [trim, command("losses"), *routes]


def apply_rules(tables: str, count: int) -> Request:
    """Each round gives all rules other Kafka topics."""
    versions = iter(range(sys.maxsize))

    def send(broker: Broker) -> None:
        version = next(versions)
        lines = [f"hall/{number}/+/# -> v{version}.hall-{number}" for number in range(count)]
        text = f'"mqtt.rules" = {json.dumps(";".join(lines))}\n{tables}'
        run(broker, "site apply -", stdin=text)

    return Request("site apply", send)


def rules(directory: Path, count: int) -> Running:
    """MQTT rules with a topic each, and a mirror."""
    with Broker(directory, tables=offline_mirror()) as broker:
        broker.cli("topic", "create", "mqtt", *(f"v0.hall-{number}" for number in range(count)))
        apply = apply_rules(broker.tables, count)
        apply.send(broker)
        commands = [command(line) for line in ("site routes", "site export", "status")]
        yield broker, [apply, *commands, *gets("/ui/mqtt", "/metrics")]


def transforms(directory: Path, count: int) -> Running:
    """Redactions on the mirror, each of one among many topics."""
    tables = offline_mirror() + "".join(
        f'[[transform]]\nname = "r{number}"\nbuiltin = "redact"\non = "mirror"\nmirror = "hq"\n'
        f'input.topic = "t{number}"\nvar.FIELDS = "badge"\n'
        for number in range(count)
    )
    with Broker(directory, {"memory": "1G"}, tables) as broker:
        broker.cli("topic", "create", *(f"t{number}" for number in range(count * 10)))
        routes = gets("/transforms", "/ui/transforms", "/status", "/metrics", "/site/routes")
        yield broker, [*routes, apply_rules(tables, 10)]


def mqtt_topics(directory: Path, count: int) -> Running:
    """MQTT topics with a retained message each."""
    with Broker(directory, {"memory": "1G"}) as broker:
        client = Client(broker.mqtt_port, "sensors")
        for first in range(0, count, 500):
            names = [f"plant/{number // 50}/{number % 50}" for number in range(first, first + 500)]
            numbered = list(enumerate(names, 1))
            client.send(b"".join(publish_packet(n, "1", 1, i, retain=True) for i, n in numbered))
            for packet_id, _ in numbered:
                client.expect(PUBACK, packet_id)
        client.disconnect()
        wait_for_topic_table(broker)
        routes = gets("/mqtt/topics", "/ui/mqtt/topics", "/ui/mqtt/topics?order=quiet", "/ui/mqtt")
        routes += gets("/ui/mqtt?filter=%2B/%2B/none", "/ui/records?topic=mqtt&key=none")
        yield broker, [command("mqtt topics"), *routes, *gets("/ui/records.csv?topic=mqtt")]


def wait_for_topic_table(broker: Broker) -> None:
    """Waits until the table of MQTT topics has all records, if the binary has such a table."""

    def is_complete() -> bool:
        status, body = broker.admin("GET", "/mqtt/topics")
        return status == 404 or (status == 200 and not json.loads(body)["unread_records"])

    wait_until(is_complete, "the table of MQTT topics")


def acls(directory: Path, count: int) -> Running:
    """A user with ACLs, and ten times as many MQTT topics."""
    with Site(directory) as site:
        site.add_user("ada")
        site.allow("ada", "describe", "--cluster")
        filters = [f"plant/{number * 2}/#" for number in range(count)]
        site.allow("ada", "read", *(word for name in filters for word in ("--mqtt", name)))
        names = [f"plant/{number // 5}/{number % 5}" for number in range(count * 10)]
        sensor(site, "sensors", [(name, "1") for name in names]).close()
        wait_for_topic_table(site)

        def as_user(path: str) -> Request:
            def send(_: Broker) -> None:
                check_status(path, site.https("GET", path, "ada"))

            return Request(f"GET {path}, as the user", send)

        paths = ["/ui/mqtt/topics", "/mqtt/topics", "/ui/acls", "/ui/users"]
        yield site, [*map(as_user, paths), command("acl list"), command("user list")]


def sessions(directory: Path, count: int) -> Running:
    """Offline sessions that subscribe to the same MQTT topic."""
    with Broker(directory) as broker:
        broker.cli("topic", "create", "mqtt")

        def subscribe(number: int) -> None:
            client = Client(broker.mqtt_port, f"panel-{number}", clean=False)
            client.subscribe(1, ("alarms/#", 1))
            client.disconnect()

        with concurrent.futures.ThreadPoolExecutor(32) as pool:
            list(pool.map(subscribe, range(count)))

        def publish(_: Broker) -> None:
            sensor(broker, "sensor", [("alarms/fire", "1")]).disconnect()

        def trim(_: Broker) -> None:
            run(broker, "topic trim mqtt --offset end")
            # The sessions learn of the trim at the next read of the partition.
            publish(broker)

        routes = gets("/mqtt", "/ui/mqtt", "/ui/mqtt?client=panel-7", "/status", "/losses")
        yield broker, [Request("topic trim", trim, publish), command("mqtt status"), *routes]


def clients(directory: Path, count: int) -> Running:
    """Connected MQTT clients with a subscription each."""
    with Broker(directory) as broker, contextlib.ExitStack() as connections:
        broker.cli("topic", "create", "mqtt")
        for number in range(count):
            client = Client(broker.mqtt_port, f"pump-{number}", keep_alive=0)
            connections.callback(client.close)
            client.subscribe(1, (f"commands/{number}/#", 1))
        yield broker, gets("/mqtt", "/ui/mqtt", "/ui/mqtt/client?id=pump-7", "/status", "/metrics")


def groups(directory: Path, count: int) -> Running:
    """Consumer groups with offsets in twenty partitions."""
    names = [f"group-{number}" for number in range(count)]
    offsets = [{"partition_index": index, "committed_offset": 0} for index in range(20)]
    commit = {"generation_id_or_member_epoch": -1, "topics": [{"name": "t", "partitions": offsets}]}
    with Broker(directory) as broker, Connection(broker.bootstrap) as connection:
        broker.cli("topic", "create", "t", "-p", len(offsets))

        def has_all_groups() -> bool:
            connection.ask("FindCoordinator", 2, key=names[0], key_type=0)
            for name in names:
                connection.send("OffsetCommit", 5, group_id=name, **commit)
            responses = [connection.receive("OffsetCommit", 5)[0] for _ in names]
            return all(reply.topics[0].partitions[0].error_code == 0 for reply in responses)

        wait_until(has_all_groups, "the commits")
        routes = gets("/ui/groups", "/ui/group?group=group-7", "/metrics")
        yield broker, [command("group list"), command("group describe group-7"), *routes]


def schemas(directory: Path, count: int) -> Running:
    """Subjects of the schema registry, with one version each."""
    broker = Broker(directory, tables=offline_mirror())
    client = registry.listen(broker)
    with broker:

        def register(number: int) -> None:
            schema = json.dumps({"type": "fixed", "name": f"f{number}", "size": 1})
            client.ask("POST", f"/subjects/t{number}-value/versions", {"schema": schema})

        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(register, range(count)))
        yield broker, [command("schema list", "--registry", client.address), *gets("/status")]


# Each site with its usual size.
SITES: dict[Callable[[Path, int], Running], int] = {
    mirrored_partitions: 700,
    lost_partitions: 200,
    rules: 25,
    transforms: 6,
    mqtt_topics: 5000,
    acls: 100,
    sessions: 900,
    clients: 400,
    groups: 100,
    schemas: 50,
}


class Meter:
    """Reads the CPU time of a broker, of its shard, and of the commands that have ended."""

    def __init__(self, broker: Broker) -> None:
        if broker.process is None:
            raise AssertionError("the broker was never started")
        # What clock_getcpuclockid(3) returns, which Python lacks.
        self.clock = ~broker.process.pid << 3 | 2
        threads = Path(f"/proc/{broker.process.pid}/task").iterdir()
        self.shard = min(
            (thread for thread in threads if (thread / "comm").read_text() == "shard-0\n"),
            key=lambda thread: int(thread.name),
        )

    def total_ms(self) -> float:
        """The CPU time of the broker and the commands."""
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return (time.clock_gettime(self.clock) + commands.ru_utime + commands.ru_stime) * 1000

    def shard_ms(self) -> float:
        """The CPU time of the shard, up to the scheduler's last tick."""
        return int((self.shard / "schedstat").read_text().split()[0]) / 1e6

    def wait_until_idle(self) -> None:
        """Waits for the work that a request has left behind."""

        def is_idle() -> bool:
            before = self.total_ms()
            time.sleep(IDLE_SECONDS)
            is_runnable = (self.shard / "stat").read_text().split()[2] == "R"
            return self.total_ms() - before < IDLE_SECONDS * 100 and not is_runnable

        wait_until(is_idle, "an idle broker")


def measure(broker: Broker, request: Request, with_pings: bool) -> Cost:
    """The pings have rounds of their own, because they take CPU time too."""
    meter = Meter(broker)

    def prepare() -> None:
        request.prepare(broker)
        meter.wait_until_idle()

    def cpu_ms() -> float:
        before = meter.total_ms()
        request.send(broker)
        meter.wait_until_idle()
        return meter.total_ms() - before

    def longest_wait() -> tuple[float, float]:
        wait_ms = stall_ms = 0.0
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            running = pool.submit(cpu_ms)
            while not running.done():
                used_ms, sent = meter.shard_ms(), time.monotonic()
                probe.ping()
                probe.receive()
                wait_ms = max(wait_ms, (time.monotonic() - sent) * 1000)
                stall_ms = max(stall_ms, meter.shard_ms() - used_ms)
                time.sleep(PING_INTERVAL_SECONDS)
            running.result()
        return wait_ms, stall_ms

    times = []
    for _ in range(ROUNDS):
        prepare()
        times.append(cpu_ms())
    if not with_pings:
        return Cost(min(times), 0, 0)
    with contextlib.closing(Client(broker.mqtt_port, "probe")) as probe:
        prepare()
        return Cost(min(times), *longest_wait())


def measure_site(build: Callable[[Path, int], Running], size: int) -> dict[str, Cost | None]:
    """The cost of each request; None if it was not served."""
    costs: dict[str, Cost | None] = {}
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.contextmanager(build)(Path(directory), size) as (broker, requests),
    ):
        for request in requests:
            try:
                costs[request.name] = measure(broker, request, size > SITES[build])
            except (NotServedError, subprocess.TimeoutExpired) as error:
                print(error, file=sys.stderr)
                costs[request.name] = None
    return costs


def is_older_release() -> bool:
    """Whether the binary has another version than this checkout, and so may lack requests."""
    manifest = tomllib.loads((Path(__file__).parents[2] / "Cargo.toml").read_text())
    version = manifest["workspace"]["package"]["version"]
    return bool(run_sluice("--version").stdout.split()[-1] != version)


def main() -> int:
    """Prints a line for each request; the exit code is 1 if one fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    names = [build.__name__ for build in SITES]
    parser.add_argument("--sites", nargs="+", choices=names, default=names)
    wanted = parser.parse_args().sites
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    has_failed, waits = False, []
    for build, size in SITES.items():
        if build.__name__ not in wanted:
            continue
        usual, large = (measure_site(build, count) for count in (size, size * FACTOR))
        for name, cost in large.items():
            label, before = f"{size * FACTOR} {build.__name__}, {name}", usual[name]
            if cost is None or before is None:
                has_failed |= not is_older_release()
                print(f"{'skipped' if is_older_release() else 'FAILED'} {label}: not served")
                continue
            growth = cost.cpu_ms / max(before.cpu_ms, CPU_FLOOR_MS)
            has_failed |= growth > GROWTH_MAX
            waits.append((cost.wait_ms, label))
            print(
                f"{'FAILED' if growth > GROWTH_MAX else 'ok'} {label}: "
                f"CPU {before.cpu_ms:.1f} to {cost.cpu_ms:.1f} ms, growth {growth:.1f} ≤ "
                f"{GROWTH_MAX}; wait {cost.wait_ms:.1f} ms, stall {cost.stall_ms:.1f} ms",
                flush=True,
            )
    wait_ms, label = max(waits, default=(0, "no request"))
    print(f"longest wait: {wait_ms:.1f} ms (target {WAIT_TARGET_MS}), during {label}")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
