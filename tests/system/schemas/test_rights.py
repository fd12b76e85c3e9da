"""Rights on topics give no more than docs/internals/decisions/schemas.md lists."""

import pytest

from support import Broker, free_port
from support.registry import Registry, avro, listen
from support.secure import PASSWORD, Site, table

FORBIDDEN, TOPIC_AUTHORIZATION_FAILED = 40301, 29


@pytest.mark.default
def test_rights_on_topics_do_not_leak_into_subjects(tmp_path):
    site, address = Site(tmp_path), f"127.0.0.1:{free_port()}"
    keys = {"name": "schemas", "protocol": "schemas", "listen": address, "authentication": "sasl"}
    site.tables += table("listener", keys)
    operator, ada = listen(site), Registry(address, ("ada", PASSWORD))
    strict, lax = ({"schemaType": "JSON", "schema": one} for one in ('{"type":"object"}', "{}"))

    def read_topic():
        with site.kafka("ada") as kafka:
            return kafka.fetch("_schemas", 0, 0)

    with site:
        site.add_user("ada")
        boiler = operator.register("boiler", strict)
        site.cli("topic", "create", "t", "-c", "sluice.value.schema.subject=boiler")
        site.cli("topic", "create", "orders", "-c", "confluent.value.schema.validation=true")
        site.allow("ada", "all", "--prefixed", "--topic", "sub", "--topic", "_")
        assert ada.ask("GET", "/subjects") == []
        assert ada.error("POST", "/subjects/new/versions", lax) == FORBIDDEN
        with pytest.raises(AssertionError, match=f"code {TOPIC_AUTHORIZATION_FAILED}"):
            read_topic()

        site.allow("ada", "all", "--topic", "*")
        site.cli("acl", "create", "--user", "ada", "--deny", "write", "--topic", "payroll")
        ada.register("ordinary-value", avro("a"))
        assert ada.register("boiler", strict) == boiler and read_topic()
        for request in [
            ("POST", "/subjects/boiler/versions", lax),
            ("POST", "/subjects/:.:b%6Filer/versions", lax),
            ("POST", "/subjects/orders-value/versions", lax),
            ("POST", "/subjects/payroll-value/versions", lax),
            ("DELETE", "/subjects/boiler"),
            ("PUT", "/config/boiler", {"compatibility": "NONE"}),
            ("PUT", "/mode/boiler", {"mode": "READONLY"}),
        ]:
            assert ada.error(*request) == FORBIDDEN, request
        site.allow("ada", "write", "--subject", "boiler")
        assert ada.register("boiler", lax) != boiler

        site.cli("acl", "create", "--user", "ada", "--deny", "read", "--subject", "boiler")
        with pytest.raises(AssertionError, match=f"code {TOPIC_AUTHORIZATION_FAILED}"):
            read_topic()


@pytest.mark.parametrize("origins", ["any", "https://plant.example"])
def test_the_doctor_warns_of_websockets_that_any_page_may_open(tmp_path, origins):
    listeners = {name: f"127.0.0.1:{free_port()}" for name in ("keyed", "none", "sasl")}
    broker = Broker(tmp_path, {"mqtt.websocket.listen": listeners["keyed"]})
    broker.settings["mqtt.websocket.origins"] = origins
    for name in ("none", "sasl"):
        keys = {"name": name, "listen": listeners[name], "authentication": name}
        broker.tables += table("listener", keys | {"protocol": "mqtt-websocket"})
    with broker:
        report = broker.cli("doctor", "--config", broker.config_file, check=False).stdout
    text = " ".join(report.split())
    warned = [name for name, address in listeners.items() if f"{address} has neither" in text]
    assert warned == (["keyed", "none"] if origins == "any" else [])
