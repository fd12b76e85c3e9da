"""The mirror gives records the ids of the centre's registry, and brings down those of commands."""

import json
import time

import pytest
from two_registries import gateway_of

from support import wait_until
from support.cluster import Cluster
from support.kafka import Connection, Record, batch
from support.registry import avro, batch_of, id_of, listen, serialised
from support.timeline import HOUR, Timeline


@pytest.mark.default
def test_an_offline_producer_is_decoded_at_the_centre_with_its_own_registry(centre, tmp_path):
    from confluent_kafka import Producer
    from confluent_kafka.schema_registry import SchemaRegistryClient
    from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
    from confluent_kafka.serialization import SerializationContext

    centre.registry.adopt("plant.readings-value", avro("kelvin"), 41)
    centre.set_online(False)
    with gateway_of(centre, tmp_path) as gateway:
        local = SchemaRegistryClient({"url": gateway.registry.url})
        producer = Producer({"bootstrap.servers": gateway.bootstrap})
        sent = [{"kelvin": 290}, {"kelvin": 291, "bar": 2}, {"kelvin": 292}]
        for reading in sent:
            serialiser = AvroSerializer(local, avro(*reading)["schema"])
            value = serialiser(reading, SerializationContext("readings", "value"))
            producer.produce("readings", value, key=b"\0\0\0\0\x07binary")
        assert producer.flush(60) == 0
        gateway.kill()
        gateway.start()
        centre.set_online(True)
        records = centre.records("plant.readings", 3)
    decode = AvroDeserializer(SchemaRegistryClient({"url": centre.registry.url}))
    context = SerializationContext("plant.readings", "value")
    assert [decode(one.value, context) for one in records] == sent
    assert [id_of(one.value) == 41 for one in records] == [True, False, True]
    assert {one.key for one in records} == {b"\0\0\0\0\x07binary"}


def test_a_refused_schema_holds_its_partition_and_shows_in_the_verdict(centre, tmp_path):
    centre.registry.adopt("plant.t-value", avro("a"), 1)
    with gateway_of(centre, tmp_path) as gateway, Connection(gateway.bootstrap) as kafka:
        gateway.registry.ask("PUT", "/config", {"compatibility": "NONE"})
        ids = [gateway.registry.register("t-value", avro(name)) for name in "ab"]
        gateway.cli("topic", "create", "t")
        gateway.cli("mirror", "pause", "hq")
        kafka.produce("t", 0, batch_of(*(serialised(one, 1) for one in [*ids, ids[0]])))
        # The text stays for the mirror.
        for query in ("", "?permanent=true"):
            gateway.registry.ask("DELETE", f"/subjects/t-value{query}")
        gateway.cli("mirror", "resume", "hq")
        wait_until(lambda: "registry refused" in gateway.status_text(), "the verdict")
        wait_until(lambda: "HTTP 409" in gateway.cli("mirror", "status").stdout, "the reason")
        assert [id_of(one.value) for one in centre.records("plant.t", 1)] == [1]
        centre.registry.ask("PUT", "/config/plant.t-value", {"compatibility": "NONE"})
        assert len(centre.records("plant.t", 3)) == 3


def test_a_binary_key_that_seems_to_begin_with_an_imported_id_stays_as_it_is(centre, tmp_path):
    centre.registry.adopt("plant.t-value", avro("a"), 41)
    with gateway_of(centre, tmp_path) as gateway, Connection(gateway.bootstrap) as kafka:
        gateway.registry.adopt("t-value", avro("a"), 2)
        gateway.cli("topic", "create", "t")
        key = (40_000_000).to_bytes(8, "big")
        assert id_of(key) == 2
        kafka.produce("t", 0, batch_of(serialised(2, 5), key=key))
        [copy] = centre.records("plant.t", 1)
    assert (copy.key, copy.value) == (key, serialised(41, 5))
    assert centre.registry.ask("GET", "/subjects") == ["plant.t-value"]


def test_a_url_that_leads_to_no_registry_is_named_as_the_cause(centre, tmp_path):
    gateway = gateway_of(centre, tmp_path)
    gateway.tables = gateway.tables.replace(centre.relays[1].bootstrap, centre.admin_address)
    with gateway, Connection(gateway.bootstrap) as kafka:
        gateway.cli("topic", "create", "t")
        kafka.produce("t", 0, batch_of(serialised(gateway.registry.register("s", avro("a")), 5)))
        wait_until(lambda: "HTTP 404" in gateway.status_text(), "the verdict")
        assert "schemas.url does not lead" in gateway.status_text()


def user_of(version):
    schema = {"type": "record", "name": "Command", "fields": [{"name": "r", "type": "Reading"}]}
    reference = {"name": "Reading", "subject": "base", "version": version}
    return {"schema": json.dumps(schema), "references": [reference]}


def test_references_get_the_centres_versions_and_commands_decode_offline(centre, tmp_path):
    centre.registry.adopt("base", avro("a", "central"), 1)
    centre.registry.adopt("commands-value", user_of(1), 2)
    centre.cli("topic", "create", "commands", "-b", centre.relays[0].bootstrap)
    with gateway_of(centre, tmp_path, 'downlink.topics = ["commands"]\n') as gateway:
        gateway.registry.register("base", avro("a"))
        local = gateway.registry.register("up-value", user_of(1))
        gateway.cli("topic", "create", "up")
        with Connection(gateway.bootstrap) as kafka:
            kafka.produce("up", 0, batch_of(serialised(local, 5)))
        remote = id_of(centre.records("plant.up", 1)[0].value)
        assert centre.registry.ask("GET", f"/schemas/ids/{remote}")["references"][0]["version"] == 2

        centre.relays[1].cut()
        with Connection(centre.bootstrap) as kafka:
            kafka.produce("commands", 0, batch_of(serialised(2, 3, 4), serialised(999, 0)))
        wait_until(lambda: "cannot be reached" in gateway.status_text(), "the verdict")
        centre.relays[1].mend()
        command = ["consume", "commands", "-f", r"%v\n", "--decode"]
        command += ["--registry", gateway.registry.address]
        wait_until(lambda: gateway.cli("consume", "commands", "-e").stdout, "the commands")
        centre.set_online(False)
        gateway.kill()
        gateway.start()
        assert gateway.cli(*command, "-n", "1").stdout == '{"r":{"a":3,"central":4}}\n'


def test_a_translated_record_that_comes_back_is_no_reply(centre, tmp_path):
    centre.registry.adopt("plant.t-value", avro("a"), 1)
    centre.cli("topic", "create", "plant.t")
    keys = 'topics = ["t"]\ndownlink.topics = ["plant.t"]\n'
    with gateway_of(centre, tmp_path, keys) as gateway:
        local = gateway.registry.register("t-value", avro("a"))
        gateway.cli("topic", "create", "t")
        with Connection(gateway.bootstrap) as kafka:
            kafka.produce("t", 0, batch_of(serialised(local, 5)))
        [copy] = centre.records("plant.t", 1)
        reply = Record(None, serialised(1, 6), int(time.time() * 1000), copy.headers)
        with Connection(centre.bootstrap) as kafka:
            kafka.produce("plant.t", 0, batch([reply]))

        def brought():
            return gateway.cli("consume", "plant.t", "-e", "-f", r"%v{hex}\n", check=False).stdout

        assert wait_until(brought, "the reply").split() == [reply.value.hex()]


def test_each_record_arrives_once_with_one_id_while_leaders_are_killed(centre, tmp_path):
    cluster = Cluster(tmp_path)
    registries = {node: listen(node) for node in cluster.nodes}
    for node in cluster.nodes:
        node.tables += centre.mirror()
    with cluster:
        cluster.create_topic("t")
        fields, expected = ["a"], []
        for cycle, topic in enumerate(["t", "_schemas", "__sluice_mirror"] * 2):
            fields.append(f"f{cycle}")
            centre.registry.adopt("plant.t-value", avro(*fields), cycle + 1)
            local = registries[cluster.leader("t")].register("t-value", avro(*fields))
            numbers = [[number] * len(fields) for number in range(20)]
            cluster.produce("t", 0, batch_of(*(serialised(local, *one) for one in numbers)))
            expected += [serialised(cycle + 1, *one) for one in numbers]
            cluster.leader(topic).kill()
            centre.records("plant.t", len(expected))
            cluster.heal()
            for name in ("t", "_schemas"):
                cluster.wait_until_in_sync(name)
        assert [one.value for one in centre.records("plant.t", 1)] == expected


def test_a_copied_record_with_an_imported_id_waits_and_binary_data_does_not(centre, tmp_path):
    centre.registry.adopt("invoices-value", avro("euro"), 1)
    with gateway_of(centre, tmp_path) as gateway, Connection(gateway.bootstrap) as kafka:
        gateway.registry.adopt("raw-value", avro("celsius"), 1)
        gateway.cli("topic", "create", "t")
        frame = serialised(1) + b"\xff" * 12
        kafka.produce("t", 0, batch_of(frame, serialised(1, 21)))
        wait_until(lambda: "into subject t-value" in gateway.cli("mirror", "status").stdout, "why")
        assert [one.value for one in centre.records("plant.t", 1)] == [frame]
        gateway.registry.adopt("t-value", avro("celsius"), 1)
        remote = id_of(centre.records("plant.t", 2)[1].value)
    assert "celsius" in centre.registry.ask("GET", f"/schemas/ids/{remote}")["schema"]


def test_a_key_of_eight_bytes_that_fits_waits_until_others_prove_to_be_numbers(centre, tmp_path):
    with gateway_of(centre, tmp_path) as gateway, Connection(gateway.bootstrap) as kafka:
        gateway.registry.adopt("raw-key", avro("sensor"), 2)
        gateway.cli("topic", "create", "t")
        keys = [serialised(2) + b"\x80\x80\x01", (40_000_000).to_bytes(8, "big")]
        kafka.produce("t", 0, batch_of(b"x", key=keys[0]))
        wait_until(lambda: "into subject t-key" in gateway.cli("mirror", "status").stdout, "why")
        kafka.produce("t", 0, batch_of(b"x", key=keys[1]))
        assert [one.key for one in centre.records("plant.t", 2)] == keys


def test_a_small_id_of_a_record_subject_is_translated_only_where_it_fits(centre, tmp_path):
    centre.registry.adopt("Reading", avro("a"), 41)
    with gateway_of(centre, tmp_path) as gateway, Connection(gateway.bootstrap) as kafka:
        gateway.registry.adopt("Reading", avro("a"), 2)
        gateway.cli("topic", "create", "t")
        number = (40_000_000).to_bytes(8, "big")
        kafka.produce("t", 0, batch_of(serialised(2, 5), number, key=number))
        copies = [(one.key, one.value) for one in centre.records("plant.t", 2)]
    assert copies == [(number, serialised(41, 5)), (number, number)]


@pytest.mark.parametrize("trigger", ["restart", "time", "outage"])
def test_an_id_that_the_centre_has_given_to_another_schema_is_replaced(centre, tmp_path, trigger):
    centre.registry.adopt("plant.t-value", avro("celsius"), 1)
    timeline = Timeline(tmp_path)
    with gateway_of(centre, tmp_path) as gateway:
        gateway.stop()
        gateway.start(variables=timeline.environment())
        local = gateway.registry.register("t-value", avro("celsius"))
        gateway.cli("topic", "create", "t")

        def forward():
            with Connection(gateway.bootstrap) as kafka:
                count = kafka.produce("t", 0, batch_of(serialised(local, 21))) + 1
            # After an outage, a batch with the old id has been built by now.
            time.sleep(1)
            centre.relays[0].mend()
            return id_of(centre.records("plant.t", count)[-1].value)

        assert forward() == 1
        for query in ("", "?permanent=true"):
            centre.registry.ask("DELETE", f"/subjects/plant.t-value{query}")
        centre.registry.adopt("invoices-value", avro("euro"), 1)
        centre.registry.adopt("plant.t-value", avro("celsius"), 2)
        if trigger == "time":
            timeline.skip(HOUR)
        elif trigger == "outage":
            centre.relays[0].cut()
        else:
            gateway.kill()
            gateway.start()
        assert forward() == 2
        wait_until(lambda: "has lost a schema" in gateway.status_text(), "the verdict")
        gateway.kill()
        gateway.start(variables=timeline.environment())
        assert forward() == 2


def test_a_missing_schema_of_a_command_is_reported_and_fetched_after_a_restart(centre, tmp_path):
    centre.registry.adopt("known-value", avro("a"), 7)
    centre.cli("topic", "create", "commands")
    with Connection(centre.bootstrap) as kafka:
        keys = [(350 * 10**12 + n * 10**8).to_bytes(8, "big") for n in range(20)]
        now = int(time.time() * 1000)
        records = [Record(key, serialised(7 + (key == keys[-1]), 1), now) for key in keys]
        kafka.produce("commands", 0, batch(records))
    with gateway_of(centre, tmp_path, 'downlink.topics = ["commands"]\n') as gateway:
        command = ["consume", "commands", "-e", "-f", "."]
        wait_until(lambda: gateway.cli(*command, check=False).stdout == "." * 20, "the commands")
        assert gateway.registry.ask("GET", "/schemas/ids/7")
        gateway.kill()
        gateway.start()
        wait_until(lambda: "cannot be decoded" in gateway.status_text(), "the verdict")
        centre.registry.adopt("commands-value", avro("b"), 8)
        wait_until(lambda: gateway.registry.send("GET", "/schemas/ids/8")[0] == 200, "the schema")
