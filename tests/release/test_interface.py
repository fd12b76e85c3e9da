"""The binary still has everything that a release had. Additions are fine.

No check reads help texts or messages: exit codes and machine-readable output decide.
"""

import json
import signal
import subprocess
from collections import defaultdict
from functools import cache
from pathlib import Path

import json_file
import pytest
import stored_services
from observe import observe

from support import Broker, run_sluice

HERE = Path(__file__).parent
LISTS = sorted(
    {"interface-1.json", "interface-2.json", *(path.name for path in HERE.glob("interface-*.json"))}
)
# Equal lists are checked once.
LISTS = list({(HERE / name).read_bytes(): name for name in LISTS}.values())
EXIT_USAGE = 2
# Flags after which nothing is parsed.
FINAL = {"--help", "-h", "--version", "-V"}
# The changelog has the upgrade step for each of these.
RENAMED_KEYS = {"sasl.oauthbearer.ca.location": "sasl.oauthbearer.ssl.ca.location"}


@pytest.fixture(params=LISTS)
def released(request):
    return json_file.read(HERE / request.param)


@pytest.fixture(scope="module")
def releases():
    return [json_file.read(HERE / name) for name in LISTS]


@pytest.fixture(scope="module")
def released_keys(releases):
    return [entry for release in releases for entry in release["keys"].items()]


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    return observe(tmp_path_factory.mktemp("observed"))


@pytest.fixture
def broker(tmp_path):
    """A broker that is not started yet."""
    broker = Broker(tmp_path)
    yield broker
    broker.kill()


# The lists of the releases overlap, so most commands would run several times.
@cache
def exit_code(*arguments):
    return run_sluice(*arguments, check=False).returncode


def check_config(directory, text):
    file = directory / "checked.toml"
    file.write_text(text)
    return run_sluice("config", "check", file, check=False)


def refused_flags(command, tails):
    """Tries many flags in one process, and halves a list that fails: two may be the same flag."""
    if exit_code(*command.split(), *(word for tail in tails for word in tail), "--help") == 0:
        return []
    if len(tails) <= 1:
        return [(command, tails)]
    return refused_flags(command, tails[::2]) + refused_flags(command, tails[1::2])


def test_commands_and_flags(released):
    # Arguments are parsed from left to right, so --help succeeds only after valid ones.
    assert exit_code("topic", "unknown", "--help") == EXIT_USAGE
    assert exit_code("topic", "list", "--unknown", "--help") == EXIT_USAGE
    assert exit_code("topic", "list", "--output", "unknown", "--help") == EXIT_USAGE
    refused = []
    for command, flags in released["commands"].items():
        # No flag may stand twice on a line, so short spellings and further values get their own.
        lines = defaultdict(list)
        for flag, values in flags.items():
            for number, tail in enumerate([[flag, value] for value in values] or [[flag]]):
                lines[flag if flag in FINAL else flag.startswith("--"), number].append(tail)
        for tails in lines.values():
            refused += refused_flags(command, tails)
    assert refused == []


def test_configuration_keys(released_keys, tmp_path):
    assert check_config(tmp_path, 'unknown = "1"\n').returncode == EXIT_USAGE
    lines = sorted({f'{name} = "{key["default"]}"\n' for name, key in released_keys})
    refused = [line for line in lines if check_config(tmp_path, line).returncode != 0]
    # Some keys are only for a cluster.
    seeds = 'cluster.seeds = "127.0.0.1:1"\n'
    assert [line for line in refused if check_config(tmp_path, seeds + line).returncode != 0] == []


@pytest.mark.parametrize("source", ["flag", "variable"])
def test_flags_and_variables_override_the_file(released, broker, tmp_path, source):
    # The file names other ports and another directory.
    file = Broker(tmp_path / "overridden")
    wanted, broker.settings = broker.settings, file.settings
    values = {
        key[source]: str(wanted.get(name, key["default"])).replace("False", "false")
        for name, key in released["keys"].items()
    }
    if source == "flag":
        broker.start(*(f"{flag}={value}" for flag, value in values.items()))
    else:
        broker.start(variables=values)
    assert broker.admin("GET", "/healthz")[0] == 200
    assert broker.data_dir.exists()
    assert not file.data_dir.exists()


def test_each_variable_is_read(releases, released_keys, broker):
    # No key accepts bytes that are not UTF-8, while an unknown variable does not stop a start.
    def is_read(variable):
        code = broker.try_start(variables={variable: "\udcff"})
        broker.kill()
        return code == EXIT_USAGE

    assert not is_read("SLUICE_UNKNOWN")
    variables = sorted({key["variable"] for _, key in released_keys})
    assert [variable for variable in variables if not is_read(variable)] == []

    broker.start()
    uses = {use for release in releases for use in release["client_variables"].items()}
    for variable, command in sorted(uses):
        run_sluice(*command.split(), variables={variable: broker.client_variables()[variable]})


def table_text(name, keys, files):
    """A TOML table, without the keys that its security protocol has no use for."""
    protocol = keys.get("security.protocol", "SASL_SSL")
    unused = tuple(f"{layer.lower()}." for layer in ("SASL", "SSL") if layer not in protocol)
    lines = [
        f"{RENAMED_KEYS.get(key, key)} = {json.dumps(files.get(str(value), value))}\n"
        for key, value in keys.items()
        if not key.startswith(unused)
    ]
    return f"[[{name.split()[0]}]]\n" + "".join(lines)


def test_keys_of_tables(released, tmp_path):
    secret, certificate, private_key = (tmp_path / name for name in ("secret", "crt", "key"))
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    subprocess.run([*request.split(), "-out", certificate, "-keyout", private_key], check=True)
    secret.write_text("password\n")
    secret.chmod(0o600)
    private_key.chmod(0o600)
    files = {"{secret}": str(secret), "{certificate}": str(certificate), "{key}": str(private_key)}
    files["{module}"] = str(stored_services.write_module(tmp_path))
    for name, keys in released["tables"].items():
        first = {key: values[0] for key, values in keys.items()}
        unknown = table_text(name, first | {"unknown": 1}, files)
        assert check_config(tmp_path, unknown).returncode == EXIT_USAGE
        others = [{key: value} for key, values in keys.items() for value in values[1:]]
        for change in [{}, *others]:
            result = check_config(tmp_path, table_text(name, first | change, files))
            assert result.returncode == 0, (name, change, result.stderr)


def test_exit_codes(releases, broker, tmp_path):
    def failed_start(name, settings):
        return exit_code("start", "--config", Broker(tmp_path / name, settings).write_config())

    broker.start()
    broker.cli("topic", "create", "orders")
    codes = {
        "no command": exit_code(),
        "unknown command": exit_code("unknown"),
        "unknown flag": exit_code("topic", "list", "--unknown"),
        "valid configuration": exit_code("config", "check", broker.config_file),
        "invalid configuration": check_config(tmp_path, 'shards = "many"\n').returncode,
        "start with invalid configuration": failed_start("invalid", {"shards": "many"}),
        "port in use": failed_start("port", {"kafka.listen": broker.bootstrap}),
        "data directory in use": failed_start("locked", {"data.dir": str(broker.data_dir)}),
        "foreign data directory": failed_start("foreign", {"data.dir": str(tmp_path)}),
        "client request failed": broker.cli("topic", "describe", "none", check=False).returncode,
        "client usage error": broker.cli("consume", "orders", "-ep9", check=False).returncode,
    }
    broker.kill()
    # Under nohup the broker would inherit an ignored SIGHUP.
    inherited = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    try:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            broker.start()
            codes[number.name] = broker.send_signal(number)
    finally:
        signal.signal(signal.SIGHUP, inherited)
    for release in releases:
        assert {case: codes[case] for case in release["exit_codes"]} == release["exit_codes"]


def test_admin_routes(released, current):
    assert {route: current["routes"][route] for route in released["routes"]} == released["routes"]


def test_json_fields(released, current):
    broken = []
    for source, fields in released["json_fields"].items():
        for path, kind in fields.items():
            found = current["json_fields"].get(source, {}).get(path, "missing")
            # Null stands for any type: some fields have a value only at times.
            if found == "missing" or (found != kind and "null" not in (found, kind)):
                broken.append(f"{source}: {path} was {kind} and is {found}")
    assert broken == []


def metric_facts(metrics):
    facts = set()
    for name, metric in metrics.items():
        facts.add(f"{metric['type']} {name}")
        for label, values in metric["labels"].items():
            facts |= {f"{name}{{{label}}}", *(f"{name}{{{label}={value}}}" for value in values)}
    return facts


def test_metrics(released, current):
    assert sorted(metric_facts(released["metrics"]) - metric_facts(current["metrics"])) == []


def api_versions(apis):
    return {(key, number) for key, (low, high) in apis.items() for number in range(low, high + 1)}


def test_kafka_api_versions(released, current):
    assert sorted(api_versions(released["kafka_apis"]) - api_versions(current["kafka_apis"])) == []


@pytest.mark.parametrize("section", ["topic_configs", "broker_configs"])
def test_configs_that_kafka_clients_see(released, current, section):
    assert sorted(set(released[section]) - set(current[section])) == []
