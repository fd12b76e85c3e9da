"""The page of a small site shows what the site uses, and does not contradict itself."""

import re

from support import free_port, wait_until
from support.page import commit, get, text_of
from support.secure import SecureConnection, Site, table


def tabs(broker, path="/"):
    return text_of(re.search("<nav.*?</nav>", get(broker, path).body)[0]).split()


def test_a_tab_appears_with_its_feature(broker):
    assert tabs(broker) == ["Overview", "Topics", "MQTT", "Doctor"]
    assert get(broker, "/").link("MQTT") == "/ui/mqtt/topics"
    assert "Cluster" in tabs(broker, "/ui/cluster")
    broker.cli("topic", "create", "boiler")
    commit(broker.bootstrap, "historian", "boiler", 0)
    assert "Groups" in tabs(broker)


def test_one_waiting_record_and_one_refused_login(tmp_path):
    centre = f"127.0.0.1:{free_port()}"
    with Site(tmp_path, tables=table("mirror", {"name": "hq", "bootstrap": centre})) as site:
        assert {"Mirrors", "Access"} <= set(tabs(site))
        site.cli("produce", "boiler", stdin="1\n")
        with SecureConnection(site.address("sasl"), site.context()) as connection:
            connection.plain("nobody", "wrong")
        wait_until(lambda: "centre 1 record" in get(site, "/").text, "the lag")
        overview = get(site, "/").text
        assert "1 records" not in overview and "note refusals" in overview
        assert f"free space {re.search('with (.{5,10}) free', overview)[1]} of" in overview
        clients = get(site, "/ui/mqtt").text
        assert "Refused logins" in clients and "refused logins: 0" not in clients
        mirrors = get(site, "/ui/mirrors").text
        assert centre in mirrors and "Retry dead letters" not in mirrors
