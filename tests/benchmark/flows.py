"""The cost of the flows. SLUICE names an optimised binary.

`status` times `sluice status` with 256 idle rules and 1,000 Kafka and MQTT topics. `instructions`
counts those of one MQTT message with callgrind; compare two binaries to get the cost of a change.
"""

import argparse
import ctypes
import errno
import itertools
import re
import signal
import statistics
import string
import struct
import sys
import tempfile
import time
from pathlib import Path

from support import Broker
from support.producers import publish

RULE_COUNT = 256
TOPIC_COUNT = 1000
STATUS_ROUNDS = 11
PAYLOAD = '{"id":"meter-7","kwh":1234.5,"ts":1700000000123,"at":"2023-11-14T22:13:20.123Z"}'
RULES = {
    "plain rule": "meters/# -> readings",
    "key field": "meters/# -> readings key={json:id}",
    "time as a number": "meters/# -> readings time={json:ts}",
    "time as a date": "meters/# -> readings time={json:at}",
    "key field and time": "meters/# -> readings key={json:id} time={json:ts}",
}
CALLGRIND_SECONDS = 600

# Linux on x86-64.
PRCTL_SYSCALL = 157
PR_SET_SECCOMP = 22
PR_SET_NO_NEW_PRIVS = 38
PR_GET_AUXV = 0x41555856
SECCOMP_MODE_FILTER = 2
SECCOMP_RET_ERRNO = 0x00050000
SECCOMP_RET_ALLOW = 0x7FFF0000
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06


def names(prefix: str, count: int) -> list[str]:
    """Names without digits, which are the slowest to compare."""
    endings = itertools.islice(itertools.product(string.ascii_lowercase, repeat=3), count)
    return [prefix + "".join(letters) for letters in endings]


def time_status(directory: Path) -> None:
    """No rule has passed a message, so each is compared with every MQTT topic."""
    rules = [f"plant/{name}/# -> {name}" for name in names("valve", RULE_COUNT)]
    topics = names("level", TOPIC_COUNT)
    with Broker(directory, {"mqtt.rules": "; ".join(rules)}) as broker:
        broker.cli("topic", "create", *topics)
        publish(broker.mqtt_port, [(f"plant/{name}/value", PAYLOAD) for name in topics])
        for command in (["status"], ["status", "--flows"]):
            times_ms = []
            for _ in range(STATUS_ROUNDS):
                started = time.perf_counter()
                broker.cli(*command, check=False)
                times_ms.append(1000 * (time.perf_counter() - started))
            median_ms = statistics.median(times_ms)
            sys.stdout.write(f"sluice {' '.join(command)}: median {median_ms:.0f} ms\n")


def hide_auxiliary_vector() -> None:
    """Makes PR_GET_AUXV fail for this process and its children, as on a kernel before 6.4.

    Valgrind 3.19 passes it on, so rustix would follow a pointer to the vDSO that Valgrind has
    unmapped. Without it, rustix reads /proc/self/auxv, which Valgrind emulates.
    """
    instructions = [
        (BPF_LOAD, 0, 0, 0),
        (BPF_JUMP_IF_EQUAL, 0, 3, PRCTL_SYSCALL),
        (BPF_LOAD, 0, 0, 16),
        (BPF_JUMP_IF_EQUAL, 0, 1, PR_GET_AUXV),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ERRNO | errno.EINVAL),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *row) for row in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    if prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or prctl(
        PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program, 0, 0
    ):
        raise OSError(ctypes.get_errno(), "failed to install a seccomp filter")


def run_instructions(directory: Path, rule: str, message_count: int) -> int:
    """The instructions of a broker's whole run."""
    # With the default interval, a slow flush joins batches, and the count would depend on the disk.
    settings = {"mqtt.rules": rule, "memory": "1G", "storage.commit.interval.ms": 0}
    broker = Broker(directory, settings)
    broker.environment["MONOIO_FORCE_LEGACY_DRIVER"] = "1"
    output = directory / "callgrind.out"
    broker.prefix = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={output}"]
    broker.start_seconds = broker.stop_seconds = CALLGRIND_SECONDS
    with broker:
        messages = ((f"meters/{number % 100}", PAYLOAD) for number in range(message_count))
        publish(broker.mqtt_port, messages)
        # A stop that Valgrind has slowed down may end with an error.
        broker.send_signal(signal.SIGTERM)
    [total] = re.findall(r"^summary: (\d+)", output.read_text(), re.MULTILINE)
    return int(total)


def count_instructions(directory: Path, message_count: int) -> None:
    """The difference of two runs leaves out the start and the stop."""
    hide_auxiliary_vector()
    for name, rule in RULES.items():
        short = run_instructions(directory / f"{name} short", rule, message_count)
        long = run_instructions(directory / f"{name} long", rule, 3 * message_count)
        each = (long - short) / (2 * message_count)
        sys.stdout.write(f"{name}: {each:.0f} instructions for each message\n")


def main() -> None:
    """Runs one measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("measurement", choices=["status", "instructions"])
    parser.add_argument("--messages", type=int, default=50_000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        if arguments.measurement == "status":
            time_status(Path(directory))
        else:
            count_instructions(Path(directory), arguments.messages)


if __name__ == "__main__":
    main()
