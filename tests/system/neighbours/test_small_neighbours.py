"""pysparkplug, rsyslog, Prometheus and a sensor with Mbed TLS."""

import json
import socket
import subprocess
import time
import urllib.parse
import urllib.request

from support import run_sluice, wait_until
from support.guide import ROOT
from support.neighbours import PROGRAMS, PYTHON, SOURCES, values_at, wait_for_numbers
from support.producers import produce
from support.transforms import deploy_builtin

DEBIAN = PROGRAMS / "debian/usr"
OUTAGE_SECONDS = WILL_GRACE_SECONDS = 10


def test_a_sparkplug_node_is_alive_after_a_power_cut(gateway, centre, start):
    gateway.cli("topic", "create", "mqtt")
    deploy_builtin(gateway, "decode", "sparkplug", "--input-topic mqtt --output-topic metrics")
    pattern = r'"name":"count"[^}]*"value":(\d+)'
    node = start(PYTHON, SOURCES / "edge_node.py")
    node.feed(range(100))
    wait_for_numbers(centre, "metrics", pattern, 100)
    # The node keeps no readings, so the backlog is the gateway's.
    centre.kill()
    gateway.kill()
    node.kill()
    gateway.settings["mqtt.will.grace.ms"] = WILL_GRACE_SECONDS * 1000
    gateway.start()
    node = start(PYTHON, SOURCES / "edge_node.py")
    node.feed(range(100, 2000))
    time.sleep(2 * WILL_GRACE_SECONDS)
    node.feed([2000])
    centre.start()
    assert wait_for_numbers(centre, "metrics", pattern, 2001) == list(range(2001))
    types = [json.loads(value)["type"] for value in values_at(centre, "metrics")]
    assert [kind for kind in types if kind != "NDATA"][-1] == "NBIRTH"


def test_rsyslog_delivers_its_backlog_after_a_kill(gateway, centre, start, tmp_path):
    def log(numbers):
        with socket.create_connection(("127.0.0.1", 514)) as connection:
            connection.sendall(b"".join(b"<14>gw1 pump: number=%d\n" % n for n in numbers))

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", 514)) == 0

    # Without the last setting, rsyslog drops the messages for any action that is suspended.
    (tmp_path / "rsyslog.conf").write_text("""
        module(load="imtcp")
        module(load="omkafka")
        input(type="imtcp" port="514")
        action(type="omkafka" topic="syslog" action.resumeRetryCount="-1")
    """)
    (modules,) = DEBIAN.glob("lib/*/rsyslog")
    command = [DEBIAN / "sbin/rsyslogd", "-n", "-iNONE", "-M", modules]
    start(*command, "-f", tmp_path / "rsyslog.conf", LD_LIBRARY_PATH=str(modules.parent))
    wait_until(is_listening, "rsyslog")
    log(range(100))
    wait_for_numbers(centre, "syslog", r"number=(\d+)", 100)
    gateway.kill()
    log(range(100, 10_000))
    # The second half arrives after rsyslog has noticed the outage.
    time.sleep(OUTAGE_SECONDS)
    log(range(10_000, 20_000))
    gateway.start()
    wait_for_numbers(centre, "syslog", r"number=(\d+)", 20_000)


def prometheus_value(query):
    """The value of an instant query; None while there is none."""
    url = "http://127.0.0.1:9090/api/v1/query?" + urllib.parse.urlencode({"query": query})
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
            results = json.load(response)["data"]["result"]
    except OSError:
        return None
    return float(results[0]["value"][1]) if results else None


def test_prometheus_sees_a_kill_and_a_backlog(gateway, centre, start, tmp_path):
    def wait_for_value(query, value):
        wait_until(lambda: prometheus_value(query) == value, f"{query} == {value}")

    jobs = [
        {"job_name": name, "static_configs": [{"targets": [broker.admin_address]}]}
        for name, broker in (("gateway", gateway), ("centre", centre))
    ]
    # The default intervals are a minute.
    config = {
        "global": {"scrape_interval": "3s", "evaluation_interval": "3s"},
        "rule_files": [str(ROOT / "operations/monitoring/sluice-alerts.yml")],
        "scrape_configs": jobs,
    }
    (tmp_path / "prometheus.yml").write_text(json.dumps(config))
    start(DEBIAN / "bin/prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb")
    wait_for_value("sum(up)", 2)
    gateway.cli("topic", "create", "readings")
    centre.kill()
    produce(gateway, "readings", [f"number={number}" for number in range(5000)])
    gateway.kill()
    wait_for_value('up{job="gateway"}', 0)
    gateway.start()
    wait_for_value("sum(sluice_mirror_lag_records)", 5000)
    wait_for_value('count(ALERTS{alertname="SluiceMirrorLinkDown"})', 1)
    centre.start()
    wait_for_value("sum(sluice_mirror_lag_records)", 0)
    wait_for_value('sum(sluice_produced_records_total{job="centre"})', 5000)
    assert wait_for_numbers(centre, "readings", r"number=(\d+)", 5000) == list(range(5000))


def test_mbed_tls_accepts_the_gateway_by_its_address(gateway, centre, start, tmp_path):
    address, other = "192.0.2.7", "192.0.2.8"
    for host in (address, other):
        subprocess.run(["ip", "address", "add", host, "dev", "lo"], check=True)
    listeners, authority = tmp_path / "listeners.toml", tmp_path / "tls/ca.pem"
    run_sluice("tls", "init", authority.parent, "--host", address, "--listeners", listeners)
    gateway.stop()
    gateway.tables += listeners.read_text()
    gateway.start()
    gateway.cli("user", "create", "boiler", stdin="PASSWORD\n")
    gateway.cli("acl", "create", "--user", "boiler", "--allow", "write", "--mqtt", "plant/#")
    misled = start(PROGRAMS / "mbedtls/sensor", other, authority)
    misled.feed(["unsent"])
    misled.wait_for_log("does not match")
    sensor = start(PROGRAMS / "mbedtls/sensor", address, authority)
    sensor.feed(f"number={number}" for number in range(10))
    wait_for_numbers(centre, "mqtt", r"number=(\d+)", 10)
    gateway.kill()
    sensor.feed(f"number={number}" for number in range(10, 500))
    gateway.start()
    wait_for_numbers(centre, "mqtt", r"number=(\d+)", 500)
