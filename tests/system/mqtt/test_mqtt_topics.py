"""Topics that rules make for MQTT clients: how many, and what is said at the limit."""

import subprocess

from confluent_kafka.admin import AdminClient

from support.mqtt_client import Client
from support.bridges import publish, stored


def test_topics_that_rules_make_end_at_a_limit_that_is_told_once(start_broker):
    broker = start_broker.without_start()
    broker.environment = {
        "SLUICE_MQTT_TOPICS_MAX": "3", "SLUICE_MQTT_RULES": "plant/+ -> plant.{1}"}
    broker.start()
    reader = Client(broker.mqtt_port, "reader", clean=False)
    reader.subscribe(1, ("plant/#", 1))
    for number in range(6):
        publish(broker.mqtt_port, f"plant/{number}", str(number), retain=True)
    # The broker's own topics, here of sessions and of what is retained, do not count.
    for number in range(3):
        assert stored(broker, f"plant.{number}") == {f"plant/{number}": [b"%d" % number]}
    assert stored(broker) == {f"plant/{number}": [b"%d" % number] for number in range(3, 6)}
    assert broker.log().count("mqtt.topics.max is reached") == 1
    reader.disconnect()
    broker.stop()


def test_rules_make_no_more_partitions_than_the_memory_allows(start_broker):
    # Memory for about 9,000 of them.
    broker = start_broker.without_start(flags=("--memory", "51M", "--shards", "1"))
    broker.environment = {
        "SLUICE_NUM_PARTITIONS": "3500", "SLUICE_MQTT_RULES": "plant/+ -> plant.{1}"}
    broker.start()
    for number in range(5):
        publish(broker.mqtt_port, f"plant/{number}", str(number))
    topics = AdminClient({"bootstrap.servers": broker.bootstrap}).list_topics(timeout=20).topics
    assert {name for name in topics if name.startswith("plant")} == {"plant.0", "plant.1"}
    rest = subprocess.check_output(["kcat", "-b", broker.bootstrap, "-Ceq", "-t", "mqtt"], timeout=60)
    assert sorted(rest.split()) == [b"2", b"3", b"4"]
    assert broker.log().count("partitions that the memory allows is reached") == 1
