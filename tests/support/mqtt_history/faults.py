"""Faults that occur while the actors run, each with the clients that it is most likely to harm."""

import asyncio
import contextlib
import itertools
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from .. import cluster_mqtt, live
from ..full_disk import exhaust
from ..mqtt_client import PUBACK, Closed
from ..waiting import wait_until
from . import actors
from .clients import Client, Interrupted, Round
from .history import NEVER, Fault, FaultKind
from .targets import PARTITIONS, Target
from .workload import Workload

# The least duration of each fault. The broker takes 3 seconds to detect a stall, and may retry for
# 5 seconds before it refuses a message.
FAULT_SECONDS = {FaultKind.STALLED_DISK: 4, FaultKind.FULL_DISK: 12}
# A message without a PUBACK in this time counts as not stored. A mistake only shortens the fault.
PROBE_SECONDS = 2


async def stalled_disk(workload: Workload) -> None:
    """No write of a single node's journals returns."""
    await _disk_fault(workload, FaultKind.STALLED_DISK, lambda target: live.stalled(*target.nodes))


async def full_disk(workload: Workload) -> None:
    """Another program fills a single node's disk, which must be a small file system of its own."""
    await _disk_fault(workload, FaultKind.FULL_DISK, _filled)


async def planned_stop(workload: Workload) -> None:
    """The node that serves MQTT stops and starts again, while two devices acknowledge commands."""
    history = workload.history
    with workload.new_round("stop") as this:
        mode, toggle = f"cmd/{this.name}/mode", f"cmd/{this.name}/toggle"
        # The valve gets no QoS 2 messages, so nothing excuses a repeat there.
        filters = {"valve": toggle, "boiler": f"cmd/{this.name}/#"}
        devices = [await this.subscriber(*one, persistent=True) for one in filters.items()]
        planner, switch = await this.connect("planner"), await this.connect("switch")

        async def send_commands() -> None:
            plan = planner.publish(mode, 2)
            command = switch.publish(toggle, 1)
            for device in devices:
                await device.receive(command)
                await device.ping()
            await this.acknowledged(plan, command)

        await send_commands()
        fault = Fault(FaultKind.PLANNED_STOP, history.now())
        history.faults.append(fault)
        restart = asyncio.create_task(asyncio.to_thread(_restart_home, workload.target))
        with contextlib.suppress(Interrupted):
            while not restart.done():
                await send_commands()
        this.close_clients()
        await restart

        devices = [await this.connect(role, persistent=True) for role in filters]
        await this.drain(await this.connect("switch"), toggle, [1], *devices)
        await this.drain(await this.connect("planner"), mode, [2], devices[1])
    await _recover(workload, fault)


def _restart_home(target: Target) -> None:
    if target.cluster is None:
        target.nodes[0].stop()
        target.nodes[0].start()
        return
    cluster_mqtt.home(target.cluster).stop()
    target.cluster.start()
    for topic in PARTITIONS:
        target.cluster.wait_until_in_sync(topic)


async def _disk_fault(
    workload: Workload,
    kind: FaultKind,
    inject: Callable[[Target], contextlib.AbstractContextManager[None]],
) -> None:
    history = workload.history
    with workload.new_round("outage") as this, contextlib.ExitStack() as injection:
        state, commands = f"state/{this.name}/door", f"cmd/{this.name}/lamp"
        lamp = await this.subscriber("lamp", f"cmd/{this.name}/#")
        door = await this.subscriber("door", state)
        await this.acknowledged(door.publish(state, 1, retain=True))

        fault = Fault(kind, history.now())
        history.faults.append(fault)
        await asyncio.to_thread(injection.enter_context, inject(workload.target))
        fault.injected = history.now()
        end = fault.injected + FAULT_SECONDS[kind]

        opened = door.publish(state, 0, retain=True)
        if workload.target.guarantees.live_delivery:
            await door.receive(opened)
            await _command_behind_unstored_messages(this, commands, lamp, end)
            await this.drain(door, state, [0], await this.subscriber("panel", state))
            # By now, the regular rounds all wait for acknowledgements.
            for actor in (actors.announcement, actors.counter):
                await workload.play(actor, levels=[0])
        else:
            door.publish(commands, 1)
        await asyncio.sleep(end - history.now())
        fault.removed = history.now()
    await _recover(workload, fault)


async def _command_behind_unstored_messages(
    this: Round, topic: str, lamp: Client, end: float
) -> None:
    """A hub reports with QoS 1 and commands with QoS 0. It resends as client libraries do."""
    hub = await this.connect("hub")
    # The report and the commands share a partition.
    report = hub.publish(f"cmd/{this.name}/report", 1)
    is_new_connection = True
    for count in itertools.count():
        if count >= 4 and this.history.now() > end:
            break
        await this.pause(0.5)
        command = hub.publish(topic)
        # A disconnect may cost a command, but each connection must get one through.
        command.is_urgent = is_new_connection
        is_new_connection = False
        try:
            await lamp.receive(command)
        except Interrupted:
            hub.close()
            hub = await this.connect("hub")
            is_new_connection = True
            if report.acknowledged == NEVER:
                hub.resend(report)
    hub.close()


@contextlib.contextmanager
def _filled(target: Target) -> Iterator[None]:
    """Fills the disk, and waits until no shard stores messages any more."""
    ballast = target.disks[0].backing / "ballast"
    topics = ["probe", "cmd/probe", *(f"state/probe/{number}" for number in range(8))]

    def is_stored(topic: str) -> bool:
        with contextlib.closing(cluster_mqtt.connect(target.nodes[0])) as client:
            try:
                client.publish(topic, "-", 1, 1)
                return client.receive(PROBE_SECONDS)[0] == PUBACK
            except Closed, TimeoutError:
                return False

    def is_full() -> bool:
        exhaust(ballast, ["blocks"])
        with ThreadPoolExecutor(len(topics)) as threads:
            return not any(threads.map(is_stored, topics))

    try:
        wait_until(is_full, "the broker to run out of space")
        yield
    finally:
        shutil.rmtree(ballast)


async def _recover(workload: Workload, fault: Fault) -> None:
    # The first of these rounds may have begun during the fault.
    await workload.wait_for_rounds(2)
    fault.recovered = workload.history.now()
    await workload.wait_for_rounds(1)
