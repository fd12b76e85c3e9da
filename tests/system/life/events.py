"""What owners, links, hardware and years do to a site. `bucket_events` has those of the bucket."""

import contextlib
import copy
import json
import shutil
import time

from life.books import ALL, Violation
from life.clients import batches, leader
from life.deck import event
from life.plant import (
    ALARMS,
    BRIDGE,
    COPIES,
    HISTORY,
    METERS,
    MIRROR,
    ONE,
    TOPICS,
    copy_directory,
    places,
)
from support.kafka import EARLIEST
from support.punisher import Punisher, batch_spans, flip_bit
from support.timeline import DAY, HOUR, MINUTE, WEEK


def is_whole_cluster(plant):
    return plant.layout != ONE and not plant.dead


def linger(life, chance):
    """Nobody notices for hours, or for longer than the retention of the plain topics."""
    life.pass_time(chance.choice([3 * HOUR, 5 * DAY]))
    life.step()


def wait_for_retention(life, topic, ends):
    def attempt():
        # The other readers keep records for an hour after they have noted their delivery.
        life.pass_time(2 * HOUR)
        time.sleep(5)
        for place in places([topic]):
            with leader(life.plant.live(), *place) as (connection, _):
                start = connection.offset(*place, EARLIEST)
            assert start >= ends[place], f"{place} starts at {start}, not at {ends[place]}"

    life.retry(attempt, "retention of records that nobody needs")


# Time


@event()
def weeks_pass(life, chance):
    for _ in range(2):
        life.step(4)
        life.pass_time(chance.uniform(4, 12) * DAY)


@event("clock")
def wrong_clock(life, chance):
    node = chance.choice(life.plant.living())
    shift = chance.choice([MINUTE - life.now(), -30 * DAY, -HOUR, HOUR, 30 * DAY, 3650 * DAY])
    is_at_boot = chance.random() < 0.5
    life.log(f"  {node} by {shift / DAY:.2f} days{' at boot' * is_at_boot}")
    if is_at_boot:
        node.kill()
    untimed, first = life.centre.untimed, life.books.next_number
    has_majority = not life.plant.dead
    untimed.append(range(0) if has_majority else range(first, 1 << 62))
    node.clock.boot(shift) if is_at_boot else node.clock.set(shift)
    life.plant.start()
    yield
    node.clock.set(0)
    untimed[-1] = range(0) if has_majority else range(first, life.books.next_number)


@event("clock", "mirror")
def saved_clock(life, chance):
    """`fake-hwclock` restores the time of a shutdown, or of its last save before a power cut."""
    for unsaved_seconds in (0, chance.uniform(0, HOUR)):
        boot_at_saved_time(life, unsaved_seconds, chance.choice([3 * HOUR, DAY]))


def boot_at_saved_time(life, unsaved_seconds, off_seconds):
    """The uplink returns after the boot, and brings the true time."""
    plant = life.plant
    plant.uplink.cut()
    with life.blocked(life.centre, is_reported=False):
        life.write(1)
        saved_at = life.now() - unsaved_seconds
        for node in plant.living():
            node.kill()
        plant.timeline.skip(off_seconds)
        for node in plant.living():
            node.clock.boot(saved_at - life.now())
        plant.start()
        life.write(2)
        for node in plant.living():
            node.clock.set(0)
        life.write(1)
    plant.uplink.mend()
    life.pass_time(5 * MINUTE)
    life.step()


# Outages


@event("mirror")
def centre_outage(life, chance):
    uplink = life.plant.uplink
    life.write(1)
    uplink.stall(True) if chance.random() < 0.3 else uplink.cut()
    with life.blocked(life.centre):
        yield
        linger(life, chance)
    uplink.cut()
    uplink.stall(False)
    uplink.mend()
    life.pass_time(5 * MINUTE)


@event("bridge")
def cloud_outage(life, chance):
    life.write(1)
    life.plant.cloud.is_up = False
    with life.blocked(life.cloud):
        yield
        linger(life, chance)
    life.plant.cloud.is_up = True
    life.pass_time(5 * MINUTE)


@event()
def subscriber_away(life, chance):
    life.session.disconnect()
    with life.blocked(life.session, is_reported=False):
        life.write(8)
        yield
        linger(life, chance)


# Settings


@contextlib.contextmanager
def mistyped(life, chance, destination, table, key, topic):
    """The setting that selects a topic has a typing error, or its whole table is gone."""
    plant, right = life.plant, life.plant.tables[table]
    if is_gone := chance.random() < 0.3:
        del plant.tables[table]
    else:
        wrong = json.loads(json.dumps(right[key]).replace(topic, topic[:-1]))
        plant.tables[table] = right | {key: wrong}
    life.log(f"  {table}: {plant.tables.get(table, {}).get(key)}")
    topics = destination.topics if is_gone else [topic]
    if destination is life.cloud:
        # When a filter returns that nothing held, such as an earlier typing error, the bridge lists
        # what has expired since. Every filter reads the default topic, which has no readings.
        life.books.permit("retention", "bridge", "mqtt", 0, range(life.books.next_number))
    plant.restart()
    with life.blocked(destination, topics):
        yield topics
    plant.tables[table] = right
    plant.restart()


def mistyped_reader(life, chance, kind, topic):
    output = next((one for one in life.outputs if topic in one.topics), None)
    setting = {
        "mirror": (life.centre, ("mirror", MIRROR), "topics"),
        "bridge": (life.cloud, ("mqtt.bridge", BRIDGE), "forward"),
        "transform": (output, ("transform", COPIES.get(topic)), "input.topic"),
    }[kind]
    return mistyped(life, chance, *setting, topic)


@event("mirror")
def mistyped_mirror(life, chance):
    with mistyped_reader(life, chance, "mirror", chance.choice(TOPICS)):
        yield
        linger(life, chance)


@event("bridge")
def mistyped_bridge(life, chance):
    with mistyped_reader(life, chance, "bridge", chance.choice(TOPICS)):
        yield
        linger(life, chance)


@event("transform")
def mistyped_transform(life, chance):
    with mistyped_reader(life, chance, "transform", chance.choice(list(COPIES))):
        yield
        linger(life, chance)


@event("mirror", "transform")
def paused_reader(life, chance):
    reader = chance.choice([life.centre, *life.outputs])
    life.retry(lambda: life.plant.cli(reader.kind, "pause", reader.name), "the pause")
    with life.blocked(reader):
        yield
        linger(life, chance)
    life.follow_advice(f"{reader.kind} resume")


@event(alone=True)
def retired_reader(life, chance):
    """The owner means it, and gives the backlog up as advised. Weeks later the reader returns."""
    reader = chance.choice([life.centre, life.cloud, life.outputs[0]])
    with mistyped_reader(life, chance, reader.kind, METERS) as topics:
        life.step()
        ends = life.ends(topics)
        life.permit("forgotten", [reader], ends)
        life.follow_advice(r"\w+ forget")
        life.pass_time(2 * WEEK)
        wait_for_retention(life, METERS, ends)
        # It returns as a new reader, which begins with the oldest record.
        reader.allow_repeat(life.books.select(topics))


@event()
def changed_settings(life, chance):
    plant = life.plant
    plant.settings["shards"] = chance.choice([1, 2])
    if mirror := plant.tables.get(("mirror", MIRROR)):
        mirror["compression"] = chance.choice(["none", "gzip", "zstd"])
        mirror["batch.bytes"] = chance.choice([8192, 1_000_000])
        mirror["topics"] = chance.sample(mirror["topics"], len(mirror["topics"]))
    if bridge := plant.tables.get(("mqtt.bridge", BRIDGE)):
        bridge["forward.in.flight.max"] = chance.choice([5, 100])
    life.log(f"  {plant.settings['shards']} shards")
    life.write(1)
    plant.restart()


@event(alone=True)
def invalid_configuration(life, chance):
    """The next start would refuse the file."""
    node = chance.choice(life.plant.live())
    mistake = chance.choice(['memroy = "130M"', "[[mirror]", 'log.retention.ms = "7 dyas"'])
    node.config_file.write_text(f"{mistake}\n{node.config_file.read_text()}")
    life.pass_time(HOUR)
    life.expect_warning("configuration", f"{node} would not start again")
    node.write_config()


# Deletions


@event()
def trimmed_topic(life, chance):
    topic = chance.choice(TOPICS)
    life.log(f"  {topic}")
    life.permit("trim", life.readers, life.ends([topic]))
    life.remove(life.books.select([topic]))
    life.retry(lambda: life.plant.cli("topic", "trim", topic, "--offset=end"), "the trim")


@event()
def disk_limit(life, chance):
    """More is written than `storage.bytes.max` allows."""
    plant, topic = life.plant, chance.choice([METERS, HISTORY])

    def set_output_policy(policy):
        # The limit spares compacted topics, so no output is deleted before the test has read it.
        for name in COPIES.values():
            arguments = ["topic", "alter", name, f"--config=cleanup.policy={policy}"]
            life.retry(lambda arguments=arguments: plant.cli(*arguments), "a change of a topic")

    def set_limit(limit):
        plant.settings["storage.bytes.max"] = limit
        plant.restart()

    life.log(f"  {topic}")
    # What the bucket takes is only evicted.
    at_risk = [ALARMS, METERS] if life.open_topics(life.objects) else TOPICS
    has_backlog = any(life.open_topics(one) != list(one.topics) for one in life.readers)
    set_output_policy("compact")
    set_limit("3M")
    for _ in range(6):
        life.write(72 // len(places([topic])), [topic])
        life.remove(life.books.select([ALARMS, METERS]))
        if has_backlog:
            life.permit("disk_full", life.readers, life.ends(at_risk))
        life.check()
    set_limit("off")
    set_output_policy("delete")


# The centre


def replay_as_advised(life, lost):
    """The gateway must send again what it still has, and list the rest."""
    centre, gone = life.centre, life.consumer.waived
    centre.present -= {one.number for one in lost}
    # New hardware can neither send nor list what its predecessor had forwarded.
    centre.waived |= {reading.number for reading in lost} & life.discarded
    for one in lost:
        if one.number in gone or one.number not in life.consumer.present:
            life.books.permit("centre_lost", "mirror", *one[1:3], [one.offset])
    # New readings flow before anybody has read the advice, which then covers all partitions.
    postponed = {one.number for one in lost} - centre.waived
    centre.waived |= postponed
    life.step(1)
    centre.waived -= postponed
    centre.allow_repeat(life.books.select({one.topic for one in lost}, lost[0].number))
    for topic in sorted({one.topic for one in lost if one.number not in gone}):
        life.follow_advice(f"mirror replay {MIRROR} --topic {topic}")


@event(alone=True)
def restored_centre(life, chance):
    """From a backup that is minutes old, or older than the gateway's retention."""
    centre, backup = life.plant.centre, life.plant.directory / "centre-backup"
    centre.pause()
    copy_directory(centre.data_dir, backup)
    centre.resume()
    cursors, first_number = copy.deepcopy(life.centre.cursors), life.books.next_number
    life.step(8)
    for _ in range(chance.choice([0, 2])):
        life.pass_time(4 * DAY)
        life.step()
    centre.kill()
    copy_directory(backup, centre.data_dir)
    centre.start()
    life.centre.cursors = cursors
    replay_as_advised(life, life.books.select(TOPICS, first_number))


@event(alone=True)
def deleted_target(life, chance):
    topic = chance.choice(TOPICS)
    life.log(f"  {topic}")
    life.plant.centre.cli("topic", "delete", topic)
    for place in places([topic]):
        life.centre.cursors[place].position = 0
    replay_as_advised(life, life.books.select([topic]))


@event(alone=True)
def retention_at_the_centre(life, chance):
    """No loss, and no reason for a warning."""
    life.plant.centre.cli("topic", "trim", chance.choice(TOPICS), "--offset=end")
    life.plant.uplink.cut()
    life.plant.uplink.mend()


@event(alone=True)
def verified_mirror(life, _chance):
    """`mirror verify` must agree with the books."""
    since = f"--from=@{int(life.now()) - 1}"
    life.step()

    def verify():
        result = life.plant.cli("mirror", "verify", MIRROR, since, "--output=json")
        return json.loads(result.stdout)["partitions"]

    found = life.retry(verify, "`sluice mirror verify`", "verdict")
    if {(one["topic"], one["partition"]) for one in found if one["present"]} != set(places()):
        raise Violation(f"verdict: `mirror verify` overlooks records: {found}")


# Hardware


@event()
def crash(life, chance):
    """Of one node or of all, while records are on their way."""
    nodes = life.plant.living()
    life.write(1)
    for node in chance.choice([nodes, [chance.choice(nodes)]]):
        node.kill()
    life.plant.start()


@event("disks")
def flipped_bit(life, chance):
    """It may cost its batch if no other gateway has that, and otherwise nothing."""
    plant, node = life.plant, chance.choice(life.plant.live())
    is_only_copy = len(plant.live()) == 1
    life.write(2)
    node.stop()
    place, path, span = chance.choice(
        [
            (place, path, span)
            for place in places()
            for path in sorted(node.data_dir.glob("logs/{}-{}~*/*.log".format(*place)))[-2:]
            for span in batch_spans(path)
        ]
    )
    offsets, _ = next(batches(path.read_bytes()[span.start : span.stop]))
    position = chance.choice(span)
    life.log(f"  byte {position - span.start} of the batch {offsets} of {place} on {node}")
    is_wrong = flip_bit(path, position, chance.randrange(8))
    plant.start()
    if is_only_copy:
        life.books.permit("damage", ALL, *place, offsets)
        return

    def check_repaired():
        with leader(plant.live(), *place) as (connection, _):
            is_deleted = connection.offset(*place, EARLIEST) >= offsets.stop
        assert is_deleted or not is_wrong(), f"{path} still has the wrong bit"

    life.retry(check_repaired, "the repair")


@event("disks", "clock", when=is_whole_cluster)
def punished_node(life, chance):
    """Those of the punisher's faults that need no root. None may cost a record."""
    names = ["pause", "wipe", "flip-metadata", "damage-file", "restore"]
    punisher = Punisher(life.plant, chance, names)
    life.plant.wait_until_whole()
    life.write(1)
    node = chance.choice(life.plant.nodes)
    punisher.strike(node)
    # Most of these faults stop the node until they are healed.
    life.plant.dead = None if node.is_running() else node
    life.write(1)
    life.plant.dead = None
    punisher.heal()


@event("disks", "clock", when=is_whole_cluster)
def dead_node(life, chance):
    """It stays off through the following episodes, until `visit` is drawn."""
    life.plant.wait_until_whole()
    life.write(1)
    life.plant.dead = chance.choice(life.plant.nodes)
    life.log(f"  {life.plant.dead}")
    life.plant.dead.kill()


@event("disks", "clock", when=lambda plant: plant.dead)
def visit(life, chance):
    """Somebody switches the dead node on again, or replaces it."""
    plant = life.plant
    if chance.random() < 0.5:
        life.log("  with an empty disk")
        shutil.rmtree(plant.dead.data_dir)
    plant.dead = None
    plant.start()
    plant.wait_until_whole()
