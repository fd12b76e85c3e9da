r"""Writes the interface of a released binary as JSON.

    SLUICE=path/to/sluice PYTHONPATH=tests:tests/clients/python \
        tests/.cache/venv/bin/python tests/release/record_interface.py \
        tests/release/interface-N.json

Run it for a release that adds to the interface; earlier lists stay. Commands, flags, keys and
variables are read from --help, so only this script depends on its layout. The keys of TOML tables
and the exit codes are listed here.
"""

import re
import sys
import tempfile
from pathlib import Path
from typing import Any

import json_file
from observe import observe

from support import run_sluice

OPTION = re.compile(r"^ {2,6}(?:(-\w), )?(--[\w-]+)(?: \[?<(\S+)>\]?)?", re.MULTILINE)
# Valid values for the flags of client commands whose help lists none; other flags take "1".
FLAG_VALUES = {
    "--acks": ["all", "-1", "0", "1"],
    "--before": ["@-1h", "@2026-11-23T10:00:00Z"],
    "--brokers": ["127.0.0.1:1,127.0.0.1:2"],
    "--admin": ["127.0.0.1:1"],
    "--config": ["name=value"],
    "--header": ["name=value"],
    "--set": ["name=value"],
    "--seconds": ["3"],
    "--allow": ["read,write,create,delete,alter,describe,describe-configs,alter-configs", "all"],
    "--builtin": [
        "redact",
        "keep",
        "deadband",
        "downsample",
        "filter",
        "sparkplug",
        "summary",
        "alarm",
    ],
    "--centre": ["127.0.0.1:1"],
    "--deny": ["all"],
    "--from-offset": ["start", "end", "+5", "-5", "@-1h"],
    "--host": ["127.0.0.1"],
    "--iterations": ["4096", "16384"],
    "--nodes": ["1", "3"],
    "--on": ["topic", "ingest", "mirror"],
    "--reference": ["name=subject:1"],
    "--registry": ["127.0.0.1:1"],
    "--remove-host": ["127.0.0.1"],
    "--sasl-mechanism": ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"],
    "--serve": ["127.0.0.1:1"],
    "--var": ["NAME=value"],
    "cluster transfer --to": ["1"],
    "fleet request --from": ["-2h", "@1795428000", "2026-11-23T10:00:00Z"],
    "fleet request --to": ["now", "-5m"],
    "mirror request --from": ["-2h", "@1795428000", "2026-11-23T10:00:00Z"],
    "mirror request --to": ["now", "-5m"],
    "site init --nodes": ["gw1=10.0.0.1,gw2=10.0.0.2"],
    "site init --remove": ["gw1"],
    "site init --stolen": ["gw1"],
    "site init --witness": ["panel=10.0.0.3"],
    "transform deploy --memory": ["8Mi"],
    "transform test --memory": ["8Mi"],
    "transform test --format": ["json", r"%k %h %v\n"],
    "--to": ["start", "end", "@-1h"],
    "consume --format": [
        "json",
        r"%t%p%o%k%v%s%h%K%V%S%H%d%T%d{rfc3339}%e%i%[%]%k{hex}%v{base64}%v{json}\n\t\r\0\\\x41%%",
    ],
    "consume --offset": ["start", "end", "5", "+5", "-5", "@-1h30m", "@2026-11-23", "start:end"],
    "produce --format": [r"%p %k %h %v\n", r"%s\0", "json"],
    "topic trim --offset": ["1", "end"],
}
# Each key has valid values. {secret}, {certificate}, {key} and {module} are files that the test
# creates. A label after the table's name separates keys that exclude each other.
TLS_FILES = {
    "ssl.ca.location": ["{certificate}"],
    "ssl.certificate.location": ["{certificate}"],
    "ssl.key.location": ["{key}"],
}
OAUTH_MIRROR = {
    "name": ["headquarters"],
    "bootstrap": [["localhost:1"]],
    "security.protocol": ["SASL_SSL"],
    "sasl.mechanism": ["OAUTHBEARER"],
    "sasl.oauthbearer.extensions": [["logicalCluster=lkc-1"]],
}
TABLES = {
    "mirror": {
        "name": ["headquarters"],
        "bootstrap": [["localhost:1"]],
        "topics": [["alarms", "sensors.*"], []],
        "local.topics": [["sensors.raw"]],
        "headers": ["text", "binary"],
        "target": ["{site}.{topic}"],
        "site": ["plant-7"],
        "partitions": ["sticky", "preserve", "key"],
        "create.topics": [True, False],
        "compression": ["zstd", "none", "gzip", "snappy", "lz4"],
        "batch.bytes": [1000000, "64KiB"],
        "linger.ms": [500],
        "rate.bytes.per.second": ["off", "10K"],
        "month.bytes.max": ["off", "1G"],
        "windows": [["22:00-05:00"]],
        "keep.after.mirrored.ms": [3600000],
        "when.full": ["drop_oldest", "reject"],
        "security.protocol": ["SASL_SSL", "SSL", "SASL_PLAINTEXT", "PLAINTEXT"],
        "sasl.mechanism": ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"],
        "sasl.username": ["plant-7"],
        "sasl.password.file": ["{secret}"],
        **TLS_FILES,
        "ssl.server.name": ["localhost"],
        "downlink.topics": [["commands*", "to.{site}"]],
        "downlink.target": ["{site}.{topic}"],
        "downlink.start": ["earliest", "latest"],
        "downlink.metadata.max.age.ms": [300000],
        "downlink.fetch.max.wait.ms": [60000],
        "status.interval": ["60s", "off"],
        "status.topic": ["sluice-fleet"],
        "proxy.url": ["http://localhost:1"],
        "proxy.username": ["plant-7"],
        "proxy.password.file": ["{secret}"],
    },
    "mirror with a token file": {**OAUTH_MIRROR, "sasl.oauthbearer.token.file": ["{secret}"]},
    "mirror with a token endpoint": {
        **OAUTH_MIRROR,
        "sasl.oauthbearer.token.endpoint.url": ["https://localhost:1/token"],
        "sasl.oauthbearer.client.id": ["plant-7"],
        "sasl.oauthbearer.client.secret.file": ["{secret}"],
        "sasl.oauthbearer.scope": ["kafka"],
        "sasl.oauthbearer.ssl.ca.location": ["{certificate}"],
    },
    "listener": {
        "name": ["plant"],
        "protocol": ["kafka", "mqtt", "mqtt-websocket", "admin"],
        "listen": ["127.0.0.1:9093"],
        "authentication": ["sasl", "mtls", "none"],
        "tls.certificate": ["{certificate}"],
        "tls.key": ["{key}"],
        "tls.client.ca": ["{certificate}"],
    },
    "listener for Kafka": {
        "name": ["plant"],
        "listen": ["127.0.0.1:9093"],
        "advertise": ["localhost:9093"],
        "authentication": ["sasl"],
    },
    "transform": {
        "name": ["copy"],
        "file": ["{module}"],
        "on": ["topic"],
        "input.topic": ["raw"],
        "output.topics": [["out", "other"]],
        "var.FIELDS": ["ssn,email"],
        "memory": ["8Mi"],
        "timeout.ms": ["1s"],
    },
    "transform on ingest": {
        "name": ["copy"],
        "file": ["{module}"],
        "on": ["ingest"],
        "input.topic": ["raw"],
    },
    "mqtt.bridge": {
        "name": ["plant"],
        "address": ["mqtts://localhost:1"],
        "client.id": ["gateway"],
        "username": ["gateway"],
        "password.file": ["{secret}"],
        **TLS_FILES,
        "filters": [["plant/#", "status/+ qos=0"]],
        "topic.prefix": ["north/"],
        "keep.alive.seconds": [30],
    },
}
EXIT_CODES = {
    "no command": 2,
    "unknown command": 2,
    "unknown flag": 2,
    "valid configuration": 0,
    "invalid configuration": 2,
    "start with invalid configuration": 2,
    "port in use": 2,
    "data directory in use": 2,
    "foreign data directory": 2,
    "client request failed": 1,
    "client usage error": 2,
    "SIGTERM": 0,
    "SIGINT": 0,
    "SIGHUP": 0,
}


def options(command: str) -> list[tuple[list[str], str | None, str]]:
    """The spellings, the name of the value and the description of each flag of a command."""
    # The short help of `start` has only the common flags.
    flag = "--help" if command == "start" else "-h"
    text = run_sluice(*command.split(), flag).stdout.partition("\nExamples:")[0]
    matches = list(OPTION.finditer(text))
    found = []
    for match, end in zip(matches, [one.start() for one in matches[1:]] + [None], strict=True):
        description = " ".join(text[match.end() : end].partition("\n\n")[0].split())
        spellings = [name for name in (match[2], match[1]) if name]
        found.append((spellings + noted(description, "aliases"), match[3], description))
    return found


def noted(description: str, name: str) -> list[str]:
    """The items of a note such as `[aliases: -c, --config]`."""
    match = re.search(rf"\[{name}: ([^]]*)\]", description)
    return match[1].split(", ") if match else []


def commands(command: str = "") -> dict[str, Any]:
    """A command and those below it: each flag with valid values, none if it takes no value."""
    flags = {}
    for spellings, value_name, description in options(command):
        values = noted(description, "default") if noted(description, "key") else []
        values = values or noted(description, "possible values")
        if value_name and not values:
            general = FLAG_VALUES.get(spellings[0], ["1"])
            values = FLAG_VALUES.get(f"{command} {spellings[0]}", general)
        flags |= dict.fromkeys(spellings, values)
    found = {command: flags}
    listing = run_sluice(*command.split(), "-h").stdout.partition("\nOptions:")[0]
    # The top command has a heading for each group.
    if command:
        listing = listing.partition("Commands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (\w[\w-]*)", listing, re.MULTILINE):
        if name != "help":
            found |= commands(f"{command} {name}".strip())
    return found


def keys() -> dict[str, Any]:
    return {
        key: {
            "flag": spellings[0],
            "variable": noted(description, "env")[0],
            "default": noted(description, "default")[0],
        }
        for spellings, _, description in options("start")
        for key in noted(description, "key")
    }


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    interface = {
        "written_by": run_sluice("--version").stdout.strip(),
        "commands": commands(),
        "keys": keys(),
        "tables": TABLES,
        "client_variables": {"SLUICE_BROKERS": "cluster info", "SLUICE_ADMIN": "mqtt status"},
        "exit_codes": EXIT_CODES,
    }
    with tempfile.TemporaryDirectory() as scratch:
        json_file.write(Path(sys.argv[1]), interface | observe(Path(scratch)))


if __name__ == "__main__":
    main()
