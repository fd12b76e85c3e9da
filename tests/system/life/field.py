"""A pump that logs in, and valves whose states are in a compacted topic."""

import contextlib

from life.books import Violation
from life.clients import Cursor, leader
from support.kafka import Record, batch
from support.mqtt_client import PUBACK, Client, Closed
from support.secure import PASSWORD

PUMP, READINGS, STATES = "pump", "mqtt", "states"
VALVE_COUNT = 3


class Field:
    """Each record that it has had acknowledged is at the centre, or counted in the loss list."""

    def __init__(self, plant, books, retry):
        self._plant = plant
        self._books = books
        self._retry = retry
        self._cursors = {topic: Cursor(topic, 0) for topic in (READINGS, STATES)}
        # By topic: the numbers that are acknowledged and have not reached the centre.
        self._owed = {READINGS: set(), STATES: set()}
        # The readings that the pump keeps until they are acknowledged.
        self.kept = []
        # The number of acknowledged readings for which the pump had other rights only.
        self.denied_count = 0

    def write(self, change_count=VALVE_COUNT):
        self.kept += self._books.take_numbers(1)
        self._retry(self._publish, "the pump's connection")
        self._retry(lambda: self._change_valves(change_count), "a change of the valves")

    def _publish(self):
        port = self._plant.login_ports[self._plant.live()[0]]
        client = Client(port, PUMP, user=PUMP, password=PASSWORD)
        assert client.code == 0, f"the connection was refused with code {client.code}"
        with contextlib.closing(client), contextlib.suppress(Closed):
            while self.kept:
                client.publish("pump/pressure", b"%d" % self.kept[0], qos=1, packet_id=1)
                client.expect(PUBACK, 1)
                self._owed[READINGS].add(self.kept.pop(0))

    def _change_valves(self, count):
        with leader(self._plant.live(), STATES, 0) as (connection, _):
            for number in self._books.take_numbers(count):
                key, value = b"%d" % (number % VALVE_COUNT), b"%d" % number + b" " * 1000
                connection.produce(STATES, 0, batch([Record(key, value, -1)]))
                self._owed[STATES].add(number)

    def check(self, losses):
        """Fails an assertion while records may still be on their way."""
        for topic, owed in self._owed.items():
            owed -= {
                int(record.value) for record in self._cursors[topic].read([self._plant.centre])
            }
        listed_count = sum(row["records"] for row in losses if row["reader"] == PUMP)
        if listed_count > self.denied_count:
            raise Violation(f"unjustified: only {self.denied_count} readings were denied: {losses}")
        assert not self._owed[STATES], f"{len(self._owed[STATES])} changes of the valves"
        assert len(self._owed[READINGS]) == listed_count, (self._owed[READINGS], losses)
