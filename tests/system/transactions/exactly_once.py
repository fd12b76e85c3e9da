"""Kafka Streams, Kafka Connect and Flink as processes, each in its exactly-once mode.

All have the same result: for the nth reading of a sensor, the record `SENSOR n` in `counts`.
"""

import contextlib
import json
import signal
import subprocess
import urllib.request
from pathlib import Path

from confluent_kafka import Producer

from support import PATIENCE_SECONDS, free_port, wait_until
from support.history_workload import CLIENT_SETTINGS

SOURCES = Path(__file__).resolve().parent / "programs"
CACHE = Path(__file__).resolve().parents[2] / ".cache"
JAVA = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
LOGGING = [
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
]


def maven_jars(pom: Path, name: str) -> Path:
    """The directory with the dependencies of a pom, which are fetched when it has changed."""
    stamp, jars = CACHE / name / "pom.xml", CACHE / name / "libs"
    if not stamp.exists() or stamp.read_text() != pom.read_text():
        for jar in jars.glob("*.jar"):
            jar.unlink()
        goal = ["dependency:copy-dependencies", "-DincludeScope=runtime"]
        command = ["mvn", "-q", "-B", "-f", str(pom), *goal, f"-DoutputDirectory={jars}"]
        subprocess.run(command, check=True)
        stamp.write_text(pom.read_text())
    return jars


class Program:
    """A JVM that may be killed and started again. Its input is the topic `readings`."""

    source = ""

    def __init__(self, directory: Path, bootstrap: str) -> None:
        self.directory, self.bootstrap = directory, bootstrap
        self.log_file = directory / "program.log"
        self.process: subprocess.Popen[bytes] | None = None
        directory.mkdir()
        self.class_path = f"{directory}/classes:{self.libraries()}/*"
        flags = ["-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", self.class_path]
        source = SOURCES / f"{self.source}.java"
        subprocess.run(["javac", *flags, "-d", directory / "classes", source], check=True)
        settings = {"bootstrap.servers": bootstrap, "enable.idempotence": True}
        self._producer = Producer(CLIENT_SETTINGS | settings)

    def libraries(self) -> Path:
        """The directory of its jars."""
        return CACHE / "kafka/libs"

    def arguments(self) -> list[str]:
        """The main class and its arguments."""
        raise NotImplementedError

    def feed(self, sensor: str, count: int) -> None:
        """Adds the reading that must lead to this count."""
        self._producer.produce("readings", sensor, partition=count % 3)

    def start(self) -> None:
        """Starts the JVM."""
        command = [*JAVA, *LOGGING, "-cp", self.class_path, *self.arguments()]
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def check(self) -> None:
        """Fails if the program has given up."""
        if self.process is not None and self.process.poll() is not None:
            raise AssertionError(f"{self.source} exited with code {self.process.returncode}")

    def send_signal(self, number: signal.Signals) -> None:
        """Signals the JVM, and waits for its end after SIGKILL."""
        if self.process is not None:
            self.process.send_signal(number)
            if number == signal.SIGKILL:
                self.process.wait()

    def close(self) -> None:
        """Kills the JVM and prints the end of its log."""
        self.send_signal(signal.SIGKILL)
        self._producer.purge()
        print(self.log_file.read_text()[-6000:])


class Streams(Program):
    """`processing.guarantee=exactly_once_v2`."""

    source = "StreamsCount"

    def arguments(self) -> list[str]:
        return [self.source, self.bootstrap, f"{self.directory}/state"]


class Flink(Program):
    """A new process commits the transactions of the last checkpoint and aborts later ones."""

    source = "FlinkCount"

    def libraries(self) -> Path:
        return maven_jars(SOURCES / "pom.xml", "flink")

    def arguments(self) -> list[str]:
        checkpoints = self.directory / "checkpoints"
        complete = [path.parent for path in checkpoints.glob("*/chk-*/_metadata")]
        complete.sort(key=lambda path: int(path.name.removeprefix("chk-")))
        return [self.source, self.bootstrap, str(checkpoints), *map(str, complete[-1:])]


class Connect(Program):
    """A distributed worker with `exactly.once.source.support`. Its input is a file."""

    source = "LinesConnector"

    def __init__(self, directory: Path, bootstrap: str) -> None:
        super().__init__(directory, bootstrap)
        self._url = f"http://127.0.0.1:{free_port()}"
        self._input = directory / "lines"
        self._input.touch()
        services = directory / "classes/META-INF/services"
        services.mkdir(parents=True)
        (services / "org.apache.kafka.connect.source.SourceConnector").write_text(self.source)

    def arguments(self) -> list[str]:
        settings = {
            "bootstrap.servers": self.bootstrap,
            "group.id": "connect",
            "listeners": self._url,
            "exactly.once.source.support": "enabled",
            "plugin.discovery": "service_load",
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "offset.storage.partitions": 2,
            "status.storage.partitions": 1,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 1000,
            "scheduled.rebalance.max.delay.ms": 0,
        }
        for store in ("config", "offset", "status"):
            settings[f"{store}.storage.topic"] = f"connect-{store}"
            settings[f"{store}.storage.replication.factor"] = -1
        file = self.directory / "worker.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return ["org.apache.kafka.connect.cli.ConnectDistributed", str(file)]

    def feed(self, sensor: str, count: int) -> None:
        with self._input.open("a") as file:
            file.write(f"{sensor} {count}\n")

    def start(self) -> None:
        is_first = self.process is None
        super().start()
        if is_first:
            wait_until(self._create_connector, "Connect to accept the connector")

    def connector(self) -> dict[str, str]:
        """The settings of its connector."""
        return {
            "connector.class": self.source,
            "file": str(self._input),
            "exactly.once.support": "required",
            "transaction.boundary": "interval",
            "transaction.boundary.interval.ms": "500",
        }

    def _create_connector(self) -> bool:
        self.check()
        request = urllib.request.Request(
            f"{self._url}/connectors/lines/config",
            json.dumps(self.connector()).encode(),
            {"Content-Type": "application/json"},
            method="PUT",
        )
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with contextlib.suppress(OSError), direct.open(request, timeout=PATIENCE_SECONDS):
            return True
        return False
