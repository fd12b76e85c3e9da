"""The rate at which a bridge drains a backlog into Mosquitto: `./tests/bench forward`.

Beside it runs a plain client with the same messages and window. Its packets are encoded beforehand
and it only counts the bytes of the acknowledgements, so Mosquitto limits its rate. Prints a
Markdown table with the medians over the rounds.
"""

import argparse
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

from support import Broker
from support.forwarding import bridge_table, forwarding
from support.mosquitto import Mosquitto
from support.mqtt_client import Client, publish_packet
from support.producers import publish

PUBACK_BYTES = 4
POLL_SECONDS = 0.05

Messages = list[tuple[str, bytes]]


def plain_rate(port: int, messages: Messages, window: int) -> float:
    """Messages per second of a client that keeps `window` of them in flight."""
    packets = [publish_packet(*one, 1, number % 65535 + 1) for number, one in enumerate(messages)]
    client, sent, received_bytes = Client(port, "plain"), 0, 0
    began = time.monotonic()
    while received_bytes < PUBACK_BYTES * len(packets):
        end = min(len(packets), received_bytes // PUBACK_BYTES + window)
        client.send(b"".join(packets[sent:end]))
        sent = end
        received_bytes += len(client.read())
    rate = len(packets) / (time.monotonic() - began)
    client.disconnect()
    return rate


def drain_rate(gateway: Broker, count: int) -> float:
    """Messages per second from the first look after a start until all are acknowledged."""
    gateway.start()
    while not (first := forwarding(gateway)["messages"]):
        time.sleep(POLL_SECONDS / 10)
    began, done, moved_at = time.monotonic(), first, time.monotonic()
    while done < count:
        time.sleep(POLL_SECONDS if done < 0.9 * count else POLL_SECONDS / 10)
        before, done = done, forwarding(gateway)["messages"]
        moved_at = time.monotonic() if done > before else moved_at
        if time.monotonic() > moved_at + 30:
            sys.exit(f"the bridge has stopped: {forwarding(gateway)}")
    rate: float = (count - first) / (time.monotonic() - began)
    gateway.kill()
    return rate


def measure(directory: Path, arguments: argparse.Namespace) -> dict[str, list[float]]:
    """The rates of all rounds. Each drain starts from a copy of one data directory."""
    payload = bytes(arguments.bytes)
    messages = [(f"plant/{number % 100}", payload) for number in range(arguments.messages)]
    mosquitto = Mosquitto(directory / "mosquitto")
    table = bridge_table(mosquitto.port, **{"forward.in.flight.max": arguments.window})
    rates: dict[str, list[float]] = {"Plain client": [], "Bridge": []}
    with Broker(directory / "gateway") as gateway:
        publish(gateway.mqtt_port, messages)
        gateway.stop()
        gateway.tables = table
        backlog = gateway.data_dir.rename(directory / "backlog")
        mosquitto.start()
        try:
            for _ in range(arguments.rounds):
                rates["Plain client"].append(plain_rate(mosquitto.port, messages, arguments.window))
                shutil.copytree(backlog, gateway.data_dir)
                rates["Bridge"].append(drain_rate(gateway, len(messages)))
                shutil.rmtree(gateway.data_dir)
                print({name: round(one[-1]) for name, one in rates.items()}, file=sys.stderr)
        finally:
            mosquitto.stop()
    return rates


def main() -> None:
    """Runs the rounds and prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--messages", type=int, default=300_000)
    parser.add_argument("--bytes", type=int, default=200, help="of each payload")
    parser.add_argument("--window", type=int, default=100, help="messages in flight")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--work", type=Path, help="directory for the data")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=arguments.work) as directory:
        rates = measure(Path(directory).resolve(), arguments)
    plain = statistics.median(rates["Plain client"])
    print("| Sender | Messages/s | Lowest to highest | Of the plain client |\n|---|---|---|---|")
    for name, rounds in rates.items():
        rate, spread = statistics.median(rounds), f"{min(rounds):,.0f} to {max(rounds):,.0f}"
        print(f"| {name} | {rate:,.0f} | {spread} | {rate / plain:.2f} |")


if __name__ == "__main__":
    main()
