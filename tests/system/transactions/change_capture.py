"""PostgreSQL, Debezium that captures its tables, and a Kafka Streams join of the captured topics.

Everything listens on loopback only. PostgreSQL and Debezium are installed on first use.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from exactly_once import CACHE, SOURCES, Connect, Streams, maven_jars

from support import free_port, wait_until

PASSWORD = "only-for-the-plant"


class Postgres:
    """A server with `wal_level=logical`. Its user `capture` logs in with PASSWORD."""

    def __init__(self) -> None:
        subprocess.run([CACHE.parent / "install", "--postgresql"], check=True)
        self.port, self._programs = free_port(), (CACHE / "postgresql/bin").resolve()
        # PostgreSQL does not run as root, and another user cannot enter pytest's directories.
        self._directory = Path(tempfile.mkdtemp(prefix="postgres-"))
        user = "nobody" if os.geteuid() == 0 else None
        if user:
            shutil.chown(self._directory, user)
        (self._directory / "password").write_text(PASSWORD)
        login = ["--username=capture", "--pwfile=password", "--auth=scram-sha-256"]
        initdb = [str(self._programs / "initdb"), "--no-sync", "--pgdata=data", *login]
        subprocess.run(initdb, cwd=self._directory, user=user, check=True)
        settings = ["--listen_addresses=127.0.0.1", f"--port={self.port}", "--wal_level=logical"]
        command = [str(self._programs / "postgres"), "-D", "data", "-k", "", *settings]
        self._process = subprocess.Popen(command, cwd=self._directory, user=user)

    def wait_until_ready(self) -> None:
        """Waits until the server accepts logins."""
        wait_until(lambda: self._psql("select 1").returncode == 0, "PostgreSQL")

    def execute(self, statements: str) -> None:
        """Runs SQL that must succeed."""
        self._psql(statements).check_returncode()

    def close(self) -> None:
        """Stops the server at once and deletes its files."""
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait()
        shutil.rmtree(self._directory)

    def _psql(self, statements: str) -> subprocess.CompletedProcess[bytes]:
        address = f"postgresql://capture:{PASSWORD}@127.0.0.1:{self.port}/postgres"
        return subprocess.run([self._programs / "psql", "-Xqc", statements, address], check=False)


class Debezium(Connect):
    """A Connect worker that captures all tables into topics with four partitions, by device."""

    def __init__(self, directory: Path, bootstrap: str, database: Postgres) -> None:
        super().__init__(directory, bootstrap)
        self.class_path += f":{maven_jars(SOURCES / 'debezium/pom.xml', 'debezium')}/*"
        self._database = database

    def connector(self) -> dict[str, str]:
        return {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "exactly.once.support": "required",
            "openlineage.integration.enabled": "false",
            "plugin.name": "pgoutput",
            "database.hostname": "127.0.0.1",
            "database.port": str(self._database.port),
            "database.dbname": "postgres",
            "database.user": "capture",
            "database.password": PASSWORD,
            "topic.prefix": "plant",
            "message.key.columns": "public.readings:device",
            "topic.creation.default.partitions": "4",
            "topic.creation.default.replication.factor": "-1",
        }


class StreamsJoin(Streams):
    """Joins the captured readings with their devices."""

    source = "StreamsJoin"
