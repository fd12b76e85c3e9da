"""What a client without a login cannot do at a site that has logins, and what it still can."""

import socket

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.kafka import Connection
from support.mqtt_client import Client
from support.producers import publish
from support.secure import PASSWORD, table

NOT_AUTHORIZED = 5
BROWSER = "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0)\r\nAccept-Language: en\r\n"


def listen(broker, protocol, authentication):
    port = free_port()
    keys = {"name": authentication, "protocol": protocol, "listen": f"127.0.0.1:{port}"}
    broker.tables += table("listener", keys | {"authentication": authentication})
    return port


@pytest.mark.default
@pytest.mark.parametrize("login", ["listener", "password file"])
def test_it_takes_no_session_of_a_client_with_a_login(tmp_path, login):
    broker, passwords = Broker(tmp_path, {"shards": 2}), tmp_path / "passwords"
    port = broker.mqtt_port
    if login == "listener":
        port = listen(broker, "mqtt", "sasl")
    else:
        broker.cli("mqtt", "password", passwords, "ada", stdin=PASSWORD + "\n")
        broker.settings |= {"mqtt.password.file": str(passwords), "mqtt.anonymous": True}

    def boiler():
        return Client(port, "boiler", clean=False, user="ada", password=PASSWORD)

    with broker:
        if login == "listener":
            broker.cli("user", "create", "ada", stdin=PASSWORD + "\n")
            broker.cli("acl", "create", "--user", "ada", "--allow", "read", "--mqtt", "boiler")
        passing = Client(port, "passing", user="ada", password=PASSWORD)
        assert (passing.code, Client(broker.mqtt_port, "passing").code) == (0, NOT_AUTHORIZED)
        device = boiler()
        assert device.subscribe(1, ("boiler", 1)) == [1]
        device.disconnect()
        publish(broker.mqtt_port, [("boiler", b"55")])
        broker.stop()
        broker.start()
        for is_clean in (True, False):
            assert Client(broker.mqtt_port, "boiler", clean=is_clean).code == NOT_AUTHORIZED
        assert boiler().message()[:2] == ("boiler", b"55")
        # Clients without a login replace each other as before.
        clients = [Client(broker.mqtt_port, "panel", clean=False) for _ in range(2)]
        assert [client.code for client in clients] == [0, 0]
        broker.stop()
        broker.tables = ""
        broker.settings.pop("mqtt.password.file", None)
        broker.start()
        assert Client(broker.mqtt_port, "boiler").code == 0, "the site has no logins any more"


@pytest.mark.default
def test_it_is_listed_only_the_topics_that_it_may_read(tmp_path):
    broker = Broker(tmp_path)
    listen(broker, "mqtt", "sasl")
    with broker:
        Client(broker.mqtt_port, "panel", clean=False).disconnect()
        publish(broker.mqtt_port, [("boiler", b"55")])
        with Connection(broker.bootstrap) as kafka:
            page = kafka.ask(
                "DescribeTopicPartitions", 0, topics=[], cursor=None, response_partition_limit=99
            )
            for listed in (kafka.ask("Metadata", 12, topics=None), page):
                assert [topic.name for topic in listed.topics] == ["mqtt"]
            [named] = kafka.ask("Metadata", 12, topics=[{"name": "__mqtt_sessions"}]).topics
            assert named.error_code == 0


def opens(port, origin, host=None, headers=BROWSER):
    request = (
        f"GET /mqtt HTTP/1.1\r\nHost: {host or '127.0.0.1'}:{port}\r\nOrigin: {origin}\r\n{headers}"
        "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
        "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
    )
    with socket.create_connection(("127.0.0.1", port), 60) as connection:
        connection.sendall(request.encode())
        return {b"101": True, b"403": False}[connection.recv(4096).split()[1]]


@pytest.mark.parametrize(
    ("origins", "without_login", "with_login"),
    [
        pytest.param(None, ["own"], ["own", "listed", "other"], marks=pytest.mark.default),
        ("https://listed.example", ["listed"], ["listed"]),
        ("any", ["own", "listed", "other"], ["own", "listed", "other"]),
    ],
)
def test_a_page_of_another_site_opens_no_websocket(tmp_path, origins, without_login, with_login):
    keyed = free_port()
    broker = Broker(tmp_path, {"mqtt.websocket.listen": f"127.0.0.1:{keyed}"})
    if origins:
        broker.settings["mqtt.websocket.origins"] = origins
    secured = listen(broker, "mqtt-websocket", "sasl")
    tables = [listen(broker, "mqtt-websocket", name) for name in ("none", "sasl-or-anonymous")]
    pages = {"other": "https://other.example", "listed": "https://listed.example"}
    pages["own"] = "http://localhost:3000"

    def admitted(port):
        return {name for name, origin in pages.items() if opens(port, origin)}

    with broker:
        for port in (keyed, *tables):
            assert admitted(port) == set(without_login)
            assert opens(port, f"http://gw.example:{port}", "gw.example", headers=""), "Paho"
            assert opens(port, f"http://gw.example:{port}", "gw.example") == (origins == "any")
        assert admitted(secured) == set(with_login)
        if origins != "any":
            wait_until(lambda: "mqtt.websocket.origins" in broker.status_text(), "the warning")
            assert 'origin "https://other.example"' in " ".join(broker.status_text().split())


@pytest.mark.default
def test_a_page_under_a_name_in_the_gateways_certificate_opens_a_websocket(tmp_path):
    tls, port = tmp_path / "tls", free_port()
    run_sluice("tls", "init", tls, "--host", "gw1.plant.example", "--host", "10.0.0.7")
    keys = {"name": "plant", "listen": f"127.0.0.1:{free_port()}", "authentication": "sasl"}
    keys |= {"tls.certificate": tls / "gateway.pem", "tls.key": tls / "gateway.key"}
    settings = {"mqtt.websocket.listen": f"127.0.0.1:{port}"}
    with Broker(tmp_path, settings, table("listener", keys)):
        assert opens(port, "http://gw1.plant.example:1880", "gw1.plant.example")
        assert opens(port, "http://10.0.0.7:3000", "localhost")
        assert not opens(port, "http://gw2.plant.example:1880", "gw2.plant.example")
