"""The owner changes the MQTT rules while messages wait, and a sensor sends what is never stored."""

import time

from life.books import Violation
from life.deck import event
from life.plant import HISTORY
from support.mqtt_client import Client
from support.producers import publish
from support.rules import hang_up, session
from support.timeline import MINUTE

COMMAND_RULES = ["", "; valve/# -> valves", "; valve/+ -> valve.{1}", "; valve/# -> valves key=k"]


def reload_each(life, chance, key, rules):
    """One node after the other, and some crash meanwhile. Yields after each."""
    plant = life.plant
    plant.settings[key] = rules
    for node in chance.sample(plant.living(), len(plant.living())):
        plant.configure(node)
        hang_up(node)
        if chance.random() < 0.3:
            time.sleep(chance.uniform(0, 0.05))
            node.kill()
            plant.start(node)
        yield node


@event(alone=True)
def rerouted_commands(life, chance):
    plant, original = life.plant, life.plant.settings["mqtt.rules"]
    gateway, sent, received = plant.live()[0], [], {}
    life.retry(lambda: session(gateway, "valve", "valve/#").disconnect(), "a subscription")
    for added in [*chance.choices(COMMAND_RULES, k=3), ""]:
        for _ in reload_each(life, chance, "mqtt.rules", original + added):
            sent.append(b"%d" % len(sent))
            life.retry(lambda: publish(gateway.mqtt_port, [("valve/7", sent[-1])]), "a command")
        life.write(1)

    def resume():
        client = session(gateway, "valve")
        while len(received) < len(sent):
            received.setdefault(client.message(20)[1])
        Client(gateway.mqtt_port, "valve").disconnect()

    life.retry(resume, "the commands", "unaccounted")
    if list(received) != sent:
        raise Violation(f"order: the commands arrived as {list(received)}")


@event(alone=True)
def removed_publish_rule(life, chance):
    plant, key = life.plant, "mqtt.publish.rules"
    original = plant.settings[key]
    life.session.disconnect()
    plant.cloud.is_up = False
    life.write(4)
    list(reload_each(life, chance, key, f"{HISTORY} -> plant/renamed"))
    plant.cloud.is_up = True
    life.pass_time(5 * MINUTE)
    life.check()
    plant.settings[key] = original
    plant.restart()
    # An MQTT message waits for the change, which the next Kafka records must not precede.
    life.retry(lambda: publish(plant.live()[0].mqtt_port, [("probe", b"")]), "the old rules")


@event(alone=True)
def unstorable_message(life, chance):
    message = chance.choice([("$SYS/x", b""), ("x" * 1100, b""), ("plant/x", bytes(5 << 20))])
    life.retry(lambda: publish(life.plant.live()[0].mqtt_port, [message]), "its PUBACK")
    life.expect_warning('MQTT client "sensor"', "a message was dropped")
