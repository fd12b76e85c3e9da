"""Each test has a network namespace with only loopback, so programs keep their default ports."""

import contextlib
import itertools
import subprocess

import pytest

from support import Broker, router
from support.neighbours import SOURCES, Program, mirror_table, only_loopback


@pytest.fixture(scope="session")
def installed():
    if reason := router.why_not():
        pytest.skip(reason)
    subprocess.run([SOURCES / "install"], check=True)


@pytest.fixture
def centre(installed, tmp_path):
    """Every other fixture depends on this one, and so is inside the namespace."""
    with only_loopback(), Broker(tmp_path / "centre") as broker:
        yield broker


@pytest.fixture
def gateway(centre, tmp_path):
    broker = Broker(tmp_path / "gateway", tables=mirror_table(centre))
    broker.kafka_port, broker.mqtt_port, broker.admin_port = 9092, 1883, 9644
    broker.bootstrap, broker.admin_address = "127.0.0.1:9092", "127.0.0.1:9644"
    broker.settings = {
        "data.dir": str(broker.data_dir),
        "memory": "130M",
        "http.listen": "127.0.0.1:8082",
    }
    with broker:
        yield broker
        print(broker.log()[-3000:])


@pytest.fixture
def start(centre, tmp_path):
    """Starts a program, which ends with the test."""
    numbers = itertools.count()
    with contextlib.ExitStack() as stack:

        def start_program(*command, **variables):
            log_file = tmp_path / f"program-{next(numbers)}.log"
            return stack.enter_context(Program(log_file, command, variables))

        yield start_program
