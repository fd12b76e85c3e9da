"""What the clients do.

An actor is a coroutine that plays one round, with its own clients and topics. The workload repeats
all actors concurrently. Actors assert nothing. They do not wait for a message that a faulty broker
might lose, but drain its stream, so that the checker reports the loss without a timeout.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from .clients import Client, Producer, Round
from .history import Message

Actor = Callable[[Round], Awaitable[None]]
ANY_QOS = (0, 1, 2)


async def announcement(this: Round, levels: Sequence[int] = ANY_QOS) -> None:
    """A plug announces itself and subscribes in one write. An automation answers with a command."""
    status, commands = f"state/{this.name}/status", f"cmd/{this.name}/power"
    birth_qos, command_qos = min(this.random.choice(levels), 1), this.random.choice(levels)
    automation = await this.subscriber("automation", status)
    plug = await this.connect("plug", persistent=command_qos > 0 and this.random.random() < 0.5)

    birth = plug.message(status, birth_qos, retain=True)
    subscription = plug.subscription(f"cmd/{this.name}/#", this.random.choice((1, 2)))
    # Of its own two commands, the plug gets only the second.
    plug.send(birth, plug.message(commands, birth_qos), subscription, plug.message(commands))
    await _receive_or_drain(this, plug, birth, automation)
    await automation.ping(this.target.reaction_pings)
    automation.publish(commands, command_qos, cause=birth)

    await this.acknowledged(subscription)
    await this.drain(automation, commands, [command_qos], plug)
    await this.drain(plug, commands, [0], plug)


async def request(this: Round) -> None:
    """A client sends a request before the responder has its SUBACK. The responder replies."""
    requests, replies = f"cmd/{this.name}/request", f"reply/{this.name}"
    qos = this.random.choice(ANY_QOS)
    requester = await this.subscriber("requester", replies, this.random.choice(ANY_QOS))
    responder = await this.connect("responder", persistent=qos > 0 and this.random.random() < 0.5)
    await responder.ping()

    if this.random.random() < 0.7:
        responder.publish(f"state/{this.name}/status", 1, retain=True)
    subscription = responder.subscribe(requests)
    # The first ping may be read in the same turn of the event loop as the SUBSCRIBE, and before it.
    await requester.ping(2 + this.target.reaction_pings)
    subscription.read = this.history.now()
    question = requester.publish(requests, qos)

    await this.acknowledged(subscription)
    await this.drain(requester, requests, [qos], responder)
    if responder.has(question):
        responder.publish(replies, qos, cause=question)
        await this.drain(responder, replies, [qos], requester)


async def counter(this: Round, levels: Sequence[int] = ANY_QOS) -> None:
    """A meter counts on two retained topics, while panels subscribe."""
    topics = [f"state/{this.name}/{name}" for name in ("energy", "power")]
    levels = this.random.choices(levels, k=2)
    meter = await this.connect("meter")
    panels = [await this.connect(f"panel{number}") for number in range(4)]

    async def count(steps: int) -> None:
        for _ in range(steps):
            meter.publish(this.random.choice(topics), this.random.choice(levels), retain=True)
            await this.pause(0.015)

    subscriptions = []
    for panel in panels:
        await count(this.random.randint(2, 8))
        subscriptions.append(panel.subscribe(f"state/{this.name}/#", this.random.choice(ANY_QOS)))
    await count(20)

    await this.acknowledged(*subscriptions)
    for topic in topics:
        await this.drain(meter, topic, levels, *panels)


async def setpoint(this: Round) -> None:
    """Two controllers overwrite each other's retained value. A panel then reads the last one."""
    topic = f"state/{this.name}/setpoint"
    writer = await this.subscriber("left", topic)
    reader = await this.subscriber("right", topic)
    value = None
    for _ in range(this.random.randint(2, 6)):
        value = writer.publish(topic, this.random.choice((0, 1)), retain=True, cause=value)
        await _receive_or_drain(this, writer, value, reader)
        writer, reader = reader, writer
    panel = await this.subscriber("panel", topic)
    await this.drain(writer, topic, [1], panel, reader)


async def session(this: Round) -> None:
    """A device with a persistent session reconnects between the commands of two publishers."""
    mode, toggle = f"cmd/{this.name}/mode", f"cmd/{this.name}/toggle"
    planner, switch = await this.connect("planner"), await this.connect("switch")
    qos = this.random.choice((1, 2))
    device = await this.subscriber("device", f"cmd/{this.name}/#", qos, persistent=True)
    for _ in range(3):
        # With live delivery, the command overtakes the plan, which waits for its commit.
        plan = planner.publish(mode, 2)
        await this.pause(0.005)
        await device.receive(switch.publish(toggle, 1))
        if this.random.random() < 0.8:
            await device.ping()
        device.close(send_disconnect=this.random.random() < 0.7)

        backlog = [switch.publish(toggle, 1) for _ in range(this.random.randrange(3))]
        if this.random.random() < 0.7:
            await this.acknowledged(plan, *backlog)
            await this.pause(0.1)
        device = await this.connect("device", persistent=True)
        if this.random.random() < 0.7:
            await this.drain(switch, toggle, [1], device)
    await this.drain(planner, mode, [2], device)
    await this.drain(switch, toggle, [1], device)


async def script(this: Round) -> None:
    """A script connects for each message. The first one waits for a new Kafka topic."""
    topic = f"inventory/{this.name}/model"
    watcher = await this.subscriber("watcher", topic)
    for _ in range(3):
        client = await this.connect("script")
        client.publish(topic)
        client.close()
    await this.drain(await this.connect("script"), topic, [0], watcher)


async def worker(this: Round) -> None:
    """A worker unsubscribes and restarts with jobs that it has not acknowledged."""
    jobs, orders = f"cmd/{this.name}/jobs", f"cmd/{this.name}/orders"
    planner = await this.connect("planner")
    client = await this.subscriber("worker", jobs, persistent=True)
    client.withholds = True
    for _ in range(3):
        await client.receive(planner.publish(jobs, 1))
    await client.unsubscribe(jobs)
    client.close()

    client = await this.connect("worker", persistent=True)
    await this.acknowledged(client.subscribe(orders))
    await this.drain(planner, orders, [1], client)


async def kafka_reply(this: Round) -> None:
    """A Kafka producer answers a device's request under the topic that the device has chosen."""
    replies = f"{this.random.choice(('reply', 'cmd'))}/{this.name}"
    persistent = this.random.random() < 0.5
    is_offline = persistent and this.random.random() < 0.5
    device = await this.subscriber("device", replies, persistent=persistent)
    question = device.publish(f"request/{this.name}", 1)
    await this.acknowledged(question)

    producer = Producer(this)
    if is_offline:
        device.close()
    await producer.produce(replies, cause=question)
    if is_offline:
        device = await this.connect("device", persistent=True)

    # A record under the rule's own topic ends the stream. The device subscribes to it only now,
    # because that filter alone makes the broker read the Kafka topic.
    await this.acknowledged(device.subscribe(producer.rule_topic))
    await device.receive(await producer.produce())


async def desired_state(this: Round) -> None:
    """A Kafka producer changes a setpoint, while panels subscribe and a device sleeps."""
    producer = Producer(this, is_desired=True)
    sleeper = await this.subscriber("sleeper", producer.rule_topic, persistent=True)
    sleeper.close()
    panels = [await this.connect(f"panel{number}") for number in range(3)]

    async def subscribe_soon(panel: Client) -> None:
        await this.pause(0.05)
        panel.subscribe(producer.rule_topic, this.random.choice((0, 1)))

    for panel in panels:
        value, _ = await asyncio.gather(producer.produce(), subscribe_soon(panel))
    sleeper = await this.connect("sleeper", persistent=True)
    for device in [*panels, sleeper, await this.subscriber("late", producer.rule_topic)]:
        await device.receive(value)


async def audit(this: Round) -> None:
    """Reads the retained values of all rounds."""
    auditor = await this.subscriber("auditor", "state/#")
    await this.drain(auditor, f"state/{this.name}", [1], auditor)


async def _receive_or_drain(
    this: Round, publisher: Client, message: Message, subscriber: Client
) -> None:
    """Waits until a message has arrived or is known to be lost."""
    if not await this.holds_within(1, lambda: subscriber.has(message)):
        await this.drain(publisher, message.topic, [message.qos], subscriber)


MQTT_ACTORS: list[Actor] = [announcement, request, counter, setpoint, session, script, worker]
KAFKA_ACTORS: list[Actor] = [kafka_reply]
