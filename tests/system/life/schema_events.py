"""What happens to the schemas of a site's records."""

import itertools

from life.clients import leader
from life.deck import event
from life.plant import MIRROR
from support import Broker, free_port
from support.kafka import Record, batch
from support.registry import Registry, avro, id_of, listen, serialised
from support.timeline import HOUR

NUMBERS = itertools.count()


def forward(life, topic, registry, schema, local_id):
    """Writes a reading, which the centre's registry must decode with the same schema."""
    key = b"%d" % next(NUMBERS)

    def write():
        with leader(life.plant.live(), topic, 0) as (connection, _):
            record = Record(key, serialised(local_id, 21), int(life.now() * 1000))
            connection.produce(topic, 0, batch([record]))

    def check():
        with leader([life.plant.centre], topic, 0) as (connection, _):
            ids = {id_of(one.value) for one in connection.read(topic) if one.key == key}
        assert ids == {registry.ask("POST", f"/subjects/{topic}-value", schema)["id"]}

    life.retry(write, "a record with a schema")
    life.retry(check, "its schema at the centre", "falsified")


@event(alone=True, when=lambda plant: not plant.dead)
def replaced_registry(life, chance):
    """The centre's registry starts afresh, and gives the site's id to another schema."""
    plant, topic, schema = life.plant, f"typed-{next(NUMBERS)}", avro("celsius")
    address, mirror = f"127.0.0.1:{free_port()}", plant.tables["mirror", MIRROR]
    central, local = Registry(address), [listen(node) for node in plant.gateways]
    plant.tables["mirror", "typed"] = {
        "bootstrap": mirror["bootstrap"],
        "site": "plant",
        "topics": [topic],
        "linger.ms": 20,
        "schemas.url": central.url,
    }
    plant.cli("topic", "create", topic)
    plant.restart()
    local_id = life.retry(lambda: chance.choice(local).register(f"{topic}-value", schema), "an id")
    for subject, first in [(f"{topic}-value", schema), ("invoices-value", avro("euro"))]:
        with Broker(plant.directory / f"registry-{next(NUMBERS)}", {"schemas.listen": address}):
            central.adopt(subject, first, 1)
            life.pass_time(HOUR)
            forward(life, topic, central, schema, local_id)
            life.step()
        life.books.permit("schema_lost", "mirror", topic, 0, [0])
    plant.cli("topic", "delete", topic)
    del plant.tables["mirror", "typed"]
    for node in plant.gateways:
        del node.settings["schemas.listen"]
    plant.restart()
