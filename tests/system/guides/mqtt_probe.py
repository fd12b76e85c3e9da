"""Prints who receives what from whom on each listener of `gw1`, and its retained messages."""

import json
import queue
import sys

from paho.mqtt.client import Client

USERS = [None, "boiler", "scada"]
TOPICS = ["public/a", "guest/a", "guest/closed", "plant/boiler/a", "plant/ANONYMOUS/a"]
TOPICS += ["cmd/boiler/a", "cmd/ANONYMOUS/a", "status/None-1883", "status/boiler-8883"]


def connect(user, port):
    """A client, and the queue of its messages and SUBACKs."""
    transport, events = "websockets" if port == 9001 else "tcp", queue.Queue()
    client = Client(f"{user}-{port}", transport=transport)
    client.username_pw_set(user, user and "PASSWORD")
    if port == 8883:
        client.tls_set("tls/ca.pem")
    client.on_message = lambda _client, _data, message: events.put(message)
    client.on_connect = client.on_subscribe = lambda *_: events.put(None)
    client.connect("gw1", port)
    client.loop_start()
    events.get(timeout=30)
    return client, events


def deliveries(port):
    clients, found = {user: connect(user, port) for user in USERS}, set()
    for client, events in clients.values():
        client.subscribe([(topic, 1) for topic in TOPICS])
        events.get(timeout=30)
    for user, (client, _) in clients.items():
        for topic in TOPICS:
            client.publish(topic, str(user), 1).wait_for_publish(30)
    clients["scada"][0].publish("public/a", "end", 1)
    for user, (client, events) in clients.items():
        while (message := events.get(timeout=30)).payload != b"end":
            found.add(f"{message.payload.decode()} {message.topic} {user}")
        client.disconnect()
    return sorted(found)


def retained():
    """In parts, because Mosquitto drops what exceeds its queue."""
    (client, events), found = connect("scada", 1883), []
    for part in range(3):
        client.subscribe(f"state/{part}/#", 1)
        found += filter(None, [events.get(timeout=30) for _ in range(501)])
    return {one.topic: [one.payload.hex(), one.qos, one.retain] for one in found}


def fill():
    client, _ = connect("scada", 1883)
    for number in range(1500):
        payload, qos = b"\xff\n" + number.to_bytes(2, "big"), int(number % 10 > 0)
        sent = client.publish(f"state/{number % 3}/{number}", payload, qos, retain=True)
    sent.wait_for_publish(30)


if __name__ == "__main__":
    if sys.argv[1:] == ["fill"]:
        fill()
    else:
        seen = [deliveries(port) for port in (1883, 8883, 9001)]
        print(json.dumps({"deliveries": seen, "retained": retained()}))
