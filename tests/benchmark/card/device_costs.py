#!/usr/bin/env python3
"""What MQTT devices cost when they sleep, send large messages or return after an outage.

Called by ./tests/bench devices; the cell `wake` needs root. Each cell has its peer or its control
in the same round, and BASELINE alternates with SLUICE.
"""

import argparse
import contextlib
import io
import os
import random
import signal
import socket
import ssl
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import report  # noqa: E402
from disk import mounted_card  # noqa: E402
from live_latency import CARD  # noqa: E402
from sensor_wear import spread  # noqa: E402

from support import Broker, bursts, free_port, pool, run_sluice  # noqa: E402
from support.mosquitto import Mosquitto  # noqa: E402
from support.mqtt_client import CONNACK, PUBACK, Client, connect_packet  # noqa: E402
from support.producers import publish  # noqa: E402
from support.secure import table  # noqa: E402

WAKES_PER_SECOND = 30
SLEEPING_DEVICES = 60
# The size of a message, and how many are sent.
LARGE_MESSAGES = {"500 kB": (500_000, 200), "20 kB": (20_000, 1000)}
WARM_UP_SECONDS = 2.5
SESSIONS, SESSION_MESSAGES = 300, 50
TLS_DEVICES, TLS_MESSAGES, TLS_MESSAGE_BYTES = 1000, 20, 4000

# Measures a Sluice binary, or Mosquitto for `None`, in an empty directory.
type Measure = Callable[[Path | None, Path], float]


def sluice(program: Path | None, directory: Path, settings: Mapping[str, object]) -> Broker:
    broker = Broker(directory / "sluice", settings)
    broker.program = program
    return broker


@contextlib.contextmanager
def serving(program: Path | None, directory: Path) -> Iterator[tuple[int, Callable[[], float]]]:
    """The MQTT port of a broker, and the clock of its CPU time."""
    with contextlib.ExitStack() as stack:
        if program:
            broker = stack.enter_context(sluice(program, directory, {}))
            port, process = broker.mqtt_port, broker.process
        else:
            mosquitto = Mosquitto(directory / "mosquitto", "set_tcp_nodelay true")
            stack.callback(mosquitto.stop)
            mosquitto.start()
            port, process = mosquitto.port, mosquitto.process
        assert process is not None
        # What clock_getcpuclockid(3) returns.
        yield port, partial(time.clock_gettime, ~process.pid << 3 | 2)


def wake(port: int, number: int, is_clean: bool) -> float:
    """Seconds from a device's connection to the acknowledgement of its reading."""
    start = time.perf_counter()
    device = Client(port, f"device-{number}", clean=is_clean)
    device.publish(f"plant/{number}", "21.5", 1, 1)
    device.expect(PUBACK, 1)
    seconds = time.perf_counter() - start
    if not is_clean and not device.session_present:
        device.subscribe(2, (f"command/{number}", 1))
    device.disconnect()
    return seconds


def awake_ms(program: Path | None, directory: Path, is_clean: bool, seconds: float) -> float:
    """The median on the emulated card, after each device has woken twice."""
    with mounted_card(directory / "card") as card:
        settings = {"data.dir": str(card.mount / "data"), "storage.flash": "on"}
        with sluice(program, directory, settings) as broker, ThreadPoolExecutor(32) as threads:
            wake(broker.mqtt_port, 0, is_clean)
            card.slow_down(CARD)
            source, wakes = random.Random(1), []
            for number in range(2 * SLEEPING_DEVICES + round(seconds * WAKES_PER_SECOND)):
                time.sleep(source.expovariate(WAKES_PER_SECOND))
                device = number % SLEEPING_DEVICES
                wakes.append(threads.submit(wake, broker.mqtt_port, device, is_clean))
            times = [future.result() for future in wakes]
    return statistics.median(times[2 * SLEEPING_DEVICES :]) * 1000


def large_message_us(program: Path | None, directory: Path, size: int, count: int) -> float:
    """CPU time for a message with QoS 1 to one subscriber. Each has its own flush."""
    with serving(program, directory) as (port, cpu_seconds):
        subscriber, camera = Client(port, "viewer"), Client(port, "camera")
        subscriber.subscribe(1, ("camera/#", 1))
        payload = os.urandom(size)

        def send() -> None:
            camera.publish("camera/1", payload, 1, 1)
            assert subscriber.message()[1] == payload
            camera.expect(PUBACK, 1)

        warm_at = time.monotonic() + WARM_UP_SECONDS
        while time.monotonic() < warm_at:
            send()
            time.sleep(0.02)
        before = cpu_seconds()
        for _ in range(count):
            send()
        return (cpu_seconds() - before) / count * 1e6


def returning_us(program: Path | None, directory: Path, group: int) -> float:
    """CPU time for each message of the sessions, which return in groups of this size."""
    with serving(program, directory) as (port, cpu_seconds):
        connect = partial(Client, port, clean=False, keep_alive=0)
        names = [f"device-{number}" for number in range(SESSIONS)]
        for name in names:
            device = connect(name)
            device.subscribe(1, (f"command/{name}", 1))
            device.disconnect()
        payloads = [b"%100d" % number for number in range(SESSION_MESSAGES)]
        publish(port, ((f"command/{name}", payload) for payload in payloads for name in names))
        # The broker matches these messages for the offline sessions.
        time.sleep(1)
        before = cpu_seconds()
        for first in range(0, SESSIONS, group):
            devices = [connect(name) for name in names[first : first + group]]
            for payload in payloads:
                for device in devices:
                    assert device.message()[1] == payload
            for device in devices:
                device.disconnect()
        return (cpu_seconds() - before) / (SESSIONS * SESSION_MESSAGES) * 1e6


def backlog_seconds(program: Path | None, directory: Path, memory: str) -> float:
    """Until all readings are acknowledged that the devices send at once over TLS."""
    broker, port, tls = (
        sluice(program, directory, {"memory": memory}),
        free_port(),
        directory / "tls",
    )
    run_sluice("tls", "init", tls)
    keys = {"name": "devices", "protocol": "mqtt", "listen": f"{broker.host}:{port}"}
    keys |= {"tls.certificate": f"{tls}/gateway.pem", "tls.key": f"{tls}/gateway.key"}
    broker.tables = table("listener", keys | {"authentication": "none"})
    context = ssl.create_default_context(cafile=tls / "ca.pem")
    with broker, contextlib.ExitStack() as stack:
        publish(broker.mqtt_port, [("backlog", "first")])
        devices = []
        for number in range(TLS_DEVICES):
            devices.append(device := Client(port, connect=False))
            secured: socket.socket = context.wrap_socket(device.socket, server_hostname="localhost")
            device.socket = stack.enter_context(secured)
            device.send(connect_packet(f"device-{number}", keep_alive=0))
            assert device.receive()[0] == CONNACK
        start = time.perf_counter()
        bursts.send_readings(devices, TLS_MESSAGES, TLS_MESSAGE_BYTES, broker)
        return time.perf_counter() - start


def comparisons(seconds: float) -> dict[str, list[tuple[str, Measure, str, Measure | None]]]:
    """By cell: a title, its measurement, and its control. `None` is the same with Mosquitto."""
    awake = partial(awake_ms, seconds=seconds)
    return {
        "wake": [
            (
                "A persistent session, ms awake",
                partial(awake, is_clean=False),
                "A clean session",
                partial(awake, is_clean=True),
            )
        ],
        "large": [
            (f"{name}, µs of CPU", partial(large_message_us, size=size, count=n), "Mosquitto", None)
            for name, (size, n) in LARGE_MESSAGES.items()
        ],
        "sessions": [
            (f"Sessions return {how}, µs of CPU", partial(returning_us, group=n), "Mosquitto", None)
            for how, n in (("in turn", 1), ("together", SESSIONS))
        ],
        "backlog": [
            (
                "TLS backlogs in 130M, s",
                partial(backlog_seconds, memory="130M"),
                "2G",
                partial(backlog_seconds, memory="2G"),
            )
        ],
    }


def run(measure: Measure, program: Path | None) -> float:
    with tempfile.TemporaryDirectory() as directory, contextlib.redirect_stdout(io.StringIO()):
        return measure(program, Path(directory))


def compare(
    title: str, measure: Measure, name: str, control: Measure | None, rounds: int
) -> list[list[str]]:
    """A row for each binary."""
    programs = {"Sluice": Path(os.environ["SLUICE"])}
    if baseline := os.environ.get("BASELINE"):
        programs["Baseline"] = Path(baseline)
    results: dict[str, list[tuple[float, float, float]]] = {build: [] for build in programs}
    for _ in range(rounds):
        peer = None if control else run(measure, None)
        for build, program in programs.items():
            own, other = run(measure, program), run(control, program) if control else peer
            assert other is not None
            results[build].append((own, other, own / other))
            print(f"{title}: {build} {own:.3f}, {name} {other:.3f}", file=sys.stderr)
    return [
        [title, build, name, *map(spread, zip(*figures, strict=True))]
        for build, figures in results.items()
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on a fast disk")
    parser.add_argument("--cells", nargs="+", choices=comparisons(0), default=comparisons(0))
    parser.add_argument("--seconds", type=float, default=6, help="of wakes")
    parser.add_argument("--rounds", type=int, default=5, help="figures are medians")
    options = parser.parse_args()
    # Unwinds like Ctrl-C, so that the cards are unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tempfile.tempdir = str(options.work.resolve())
    rows = []
    with pool.many_files():
        for cell in options.cells:
            for comparison in comparisons(options.seconds)[cell]:
                rows += compare(*comparison, options.rounds)
    print(report.table(["Work", "Binary", "Control", "Figure", "Of the control", "Ratio"], rows))


if __name__ == "__main__":
    main()
