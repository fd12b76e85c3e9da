"""Desired state: a setpoint at the centre, and a thermostat without a session."""

import contextlib

from life.books import Violation
from support.mqtt_client import Client
from support.producers import produce

TOPIC = "settings"
RULE = f"{TOPIC} -> setpoint/{{key}} retain=true"


class Thermostat:
    """The setpoint only rises, so a lower one is a replay."""

    def __init__(self, plant):
        self._plant = plant
        self.wanted = 0
        self.value = 0

    def change(self):
        self.wanted += 1
        produce(self._plant.centre, TOPIC, [str(self.wanted)], key=b"thermostat")

    def restart(self):
        """It gets a value with or without the uplink."""
        with contextlib.closing(Client(self._plant.live()[0].mqtt_port, "thermostat")) as client:
            assert client.code == 0 and client.subscribe(1, ("setpoint/thermostat", 1)) == [1]
            value = int(client.message(10)[1])
        if value < self.value:
            raise Violation(f"order: the setpoint {value} came after {self.value}")
        self.value = value

    def check(self):
        self.restart()
        assert self.value == self.wanted, f"it has {self.value} instead of {self.wanted}"
