"""The programs that a site runs beside its sensors, with the defaults of their libraries."""

import threading
from typing import Literal, Self

from confluent_kafka import Consumer
from paho.mqtt import client as paho

from support.sensors import TOPIC
from support.waiting import wait_until

Commits = Literal["poll", "record"]


class Dashboard:
    """Inside `with`, it receives all readings with QoS 1 in a persistent session."""

    def __init__(self, port: int) -> None:
        self.count = 0
        self._port = port
        name = type(self).__name__.lower()
        self._client = paho.Client(name, clean_session=False)
        self._client.on_message = lambda _client, _data, message: self._handle(message)

    def __enter__(self) -> Self:
        subscribed = threading.Event()
        self._client.on_subscribe = lambda *_: subscribed.set()
        self._client.connect("127.0.0.1", self._port)
        self._client.subscribe("site/#", 1)
        self._client.loop_start()
        wait_until(subscribed.is_set, "the subscription")
        return self

    def __exit__(self, *_: object) -> None:
        self._client.unsubscribe("site/#")
        self._client.disconnect()
        self._client.loop_stop()

    def _handle(self, _message: paho.MQTTMessage) -> None:
        self.count += 1


class Flow(Dashboard):
    """Republishes each reading with QoS 1, as a rule engine does. It counts acknowledgements."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self._client.on_publish = self._handle_acknowledged

    def _handle(self, message: paho.MQTTMessage) -> None:
        self._client.publish(f"derived/{message.topic}", message.payload, 1)

    def _handle_acknowledged(self, *_: object) -> None:
        self.count += 1


class CommittingConsumer:
    """Inside `with`, it reads new readings, and waits for a commit after each poll or record."""

    def __init__(self, bootstrap: str, group: str, commits: Commits) -> None:
        self.count = 0
        self._commits = commits
        self._consumer = Consumer(
            {"bootstrap.servers": bootstrap, "group.id": group, "enable.auto.commit": False}
        )
        self._is_running = True
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._consumer.subscribe([TOPIC])
        self._thread.start()
        try:
            wait_until(lambda: self.count, "the first commit")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        assert self._thread.is_alive(), "the consumer has failed"
        self._is_running = False
        self._thread.join()
        self._consumer.close()

    def _run(self) -> None:
        while self._is_running:
            if self._consumer.poll(0.2) is None:
                continue
            others = self._consumer.consume(499, 0) if self._commits == "poll" else []
            self._consumer.commit(asynchronous=False)
            self.count += 1 + len(others)
