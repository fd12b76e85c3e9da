"""What happens to a site's bucket, and what owners do with it."""

import contextlib
import shutil
import threading
import time

from life.books import ALL, Violation, describe
from life.clients import leader, value
from life.deck import event
from life.destinations import Consumer
from life.events import linger
from life.plant import ALARMS, HISTORY, METERS, ONE, copy_directory
from support import s3, tiered
from support.kafka import Record, batch
from support.timeline import DAY, HOUR, MINUTE

DENIED = s3.error(403, "AccessDenied")
# Above all numbers of the site.
FOREIGN_NUMBER = 10**12


def is_single(plant):
    return plant.layout == ONE


def local_start(life):
    """The first offset on the leader's disk, once eviction has come to rest."""

    def read():
        found = [
            tiered.list_offset(one, HISTORY, tiered.EARLIEST_LOCAL) for one in life.plant.live()
        ]
        return [one.offset for one in found if not one.error_code]

    def attempt():
        before = read()
        time.sleep(3)
        assert before and read() == before
        return before[0]

    return life.retry(attempt, "the end of eviction")


@contextlib.contextmanager
def without_bucket(life):
    """Any reader may need an evicted record. The other topics must flow."""
    with contextlib.ExitStack() as stack:
        for one in life.destinations:
            stack.enter_context(life.blocked(one, [HISTORY], is_reported=one is life.objects))
        yield
    life.pass_time(10 * MINUTE)


@event("bucket")
def bucket_outage(life, chance):
    with without_bucket(life):
        life.write(1)
        life.plant.bucket.fail_all(chance.choice(["down", DENIED, s3.error(503, "SlowDown")]))
        yield
        linger(life, chance)
        life.plant.bucket.fail_all(None)


@event("bucket", "mirror", "bridge")
def silent_bucket(life, chance):
    """It accepts requests and never responds, just when the uplinks need evicted records."""
    plant, has_ended = life.plant, threading.Event()
    plant.stack.callback(has_ended.set)
    plant.uplink.cut()
    plant.cloud.is_up = False
    life.write(24, [HISTORY])
    local_start(life)
    with without_bucket(life):
        plant.bucket.fault = lambda _method, _key: has_ended.wait() and "down"
        plant.uplink.mend()
        plant.cloud.is_up = True
        yield
        linger(life, chance)
        plant.bucket.fail_all(None)
        has_ended.set()


@event("bucket")
def mistyped_bucket(life, chance):
    with without_bucket(life):
        life.plant.settings["tier.bucket"] = s3.NAME[:-1]
        life.plant.restart()
        yield
        linger(life, chance)
        life.plant.settings["tier.bucket"] = s3.NAME
        life.plant.restart()


def doom_object(life, chance):
    """The key of the newest object, or of one with evicted records. Only those may be lost."""
    life.step(12)
    start, contents = local_start(life), life.objects.contents()
    keys = sorted(contents, key=lambda key: max(contents[key]))
    evicted = [key for key in keys if min(contents[key]) < start] or keys
    key = chance.choice([keys[-1], evicted[-1], chance.choice(evicted)])
    life.log(f"  {min(contents[key])}..{max(contents[key])}; the disk begins at {start}")
    life.books.permit("object_lost", ALL, HISTORY, 0, [one for one in contents[key] if one < start])
    return key


def read_without_cache(life):
    life.plant.restart()
    life.consumer.clear()
    life.pass_time(DAY + HOUR)


@event(alone=True)
def lost_object(life, chance):
    del life.plant.bucket.objects[doom_object(life, chance)]
    read_without_cache(life)


@event(alone=True)
def lost_claim_and_state(life, _chance):
    """A lifecycle rule deletes them first, since they are seldom written."""
    life.step()
    objects = life.plant.bucket.objects
    for key in objects.copy():
        if "/logs/" not in key and life.plant.settings["tier.site"] in key.split("/"):
            objects.pop(key, None)


@event(alone=True)
def damaged_local_object(life, _chance):
    """The bucket damages records that are still on the disk. None of them may be lost."""

    def keep_locally(size):
        config = f"local.retention.bytes={size}"
        life.retry(lambda: life.plant.cli("topic", "alter", HISTORY, "-c", config), config)

    keep_locally(-2)
    before = set(life.objects.contents())
    life.step(12)
    key = max(set(life.objects.contents()) - before)
    life.step(12)
    life.plant.bucket.objects[key] = b""
    keep_locally(tiered.CONFIGS["local.retention.bytes"])
    local_start(life)
    read_without_cache(life)


@event(alone=True)
def truncated_object(life, chance):
    objects, key = life.plant.bucket.objects, doom_object(life, chance)
    objects[key] = objects[key][: chance.randrange(40)]
    read_without_cache(life)


@event(alone=True)
def unreadable_object(life, chance):
    bucket, doomed = life.plant.bucket, doom_object(life, chance)
    response = chance.choice([DENIED, s3.error(500, "InternalError")])
    bucket.fault = lambda method, key: response if (method, key) == ("GET", doomed) else None
    read_without_cache(life)
    # After the restart, the transform reads its input again from its last checkpoint.
    [output] = [one for one in life.outputs if HISTORY in one.topics]
    with (
        life.blocked(life.consumer, [HISTORY], is_reported=False),
        life.blocked(output, [HISTORY], is_reported=False),
    ):
        yield
        linger(life, chance)
    bucket.fail_all(None)


@event(alone=True)
def undeletable_object(life, chance):
    """The others are deleted all the same, and so is this one when its lock ends."""
    bucket = life.plant.bucket
    life.step()
    keys = sorted(life.objects.contents())
    locked = chance.choice(keys)
    bucket.fault = lambda method, key: DENIED if (method, key) == ("DELETE", locked) else None
    life.permit("trim", life.readers, life.ends([HISTORY]))
    life.remove(life.books.select([HISTORY]))
    life.retry(lambda: life.plant.cli("topic", "trim", HISTORY, "--offset=end"), "the trim")

    def check_left(expected):
        left = [key for key in keys if key in bucket.objects]
        assert left == expected, f"{left} are left"

    yield
    life.pass_time(HOUR)
    life.retry(lambda: check_left([locked]), "the deletion of the other objects")
    bucket.fail_all(None)
    life.pass_time(DAY + HOUR)
    life.retry(lambda: check_left([]), "the deletion of the unlocked object")


@event(alone=True)
def new_bucket(life, _chance):
    """The store has died. What is still on the disk must fill the new one."""
    life.step(12)
    plant, start = life.plant, local_start(life)
    life.books.permit("object_lost", ALL, HISTORY, 0, range(start))
    plant.bucket.fail_all("down")
    plant.bucket = plant.make_bucket()
    plant.settings["tier.endpoint"] = plant.bucket.settings["tier.endpoint"]
    plant.restart()
    life.follow_advice("tier claim")
    life.consumer.clear()
    yield
    life.remove(one for one in life.books.select([HISTORY]) if one.offset < start)
    life.follow_advice(f"topic trim {HISTORY}")


def misuse(life, machine):
    """Another machine writes to its copy of the tiered topic, and then deletes that."""
    before = set(life.objects.contents().keys())
    record = Record(None, value(FOREIGN_NUMBER), int(life.now() * 1000))

    def write():
        with leader([machine], HISTORY, 0) as (connection, _):
            connection.try_produce(HISTORY, 0, batch([record]))

    life.retry(write, f"a write to {machine}")
    life.step()
    machine.cli("topic", "delete", HISTORY, check=False)
    life.step()
    life.pass_time(10 * MINUTE)
    life.step()
    added = [records for key, records in life.objects.contents().items() if key not in before]
    if any(FOREIGN_NUMBER in records.values() for records in added):
        raise Violation(f"falsified: a record of {machine} is among the site's objects")


def take_snapshot(node, target):
    node.pause()
    copy_directory(node.data_dir, target)
    node.resume()


@event(alone=True, when=is_single)
def renamed_clone(life, chance):
    """An image of the gateway starts as another site. It may refuse that."""
    with life.plant.spare("clone", {"tier.site": f"clone-{chance.getrandbits(32)}"}) as clone:
        take_snapshot(life.plant.nodes[0], clone.data_dir)
        if clone.try_start() is None:
            misuse(life, clone)


@contextlib.contextmanager
def restored_read_only(life, site, waived):
    """Yields a machine that was restored from the bucket, and serves all but these numbers."""
    with life.plant.spare("rehearsal", {"tier.site": site}) as spare:
        spare.cli("tier", "restore", "--config", spare.write_config(), "--read-only")
        spare.start()
        consumer = Consumer(life.plant, life.books, [HISTORY], [spare])
        consumer.waived = waived

        def read():
            consumer.poll(HISTORY)
            left = life.books.unaccounted(consumer, life.losses)
            assert not left, f"it lacks {describe(left)}"

        life.retry(read, f"a restore of {site}", "unaccounted")
        yield spare


def flush(life):
    life.retry(lambda: life.plant.cli("tier", "flush"), "the flush")


@event(alone=True)
def rehearsal(life, _chance):
    """A read-only restore serves the whole history, and the site does not notice it."""
    flush(life)
    with restored_read_only(life, life.plant.settings["tier.site"], life.consumer.waived) as spare:
        misuse(life, spare)


def continue_from(life, first_number, output_positions):
    """Books that the plain topics and the outputs are back at an earlier state."""
    life.remove(life.books.select([ALARMS, METERS], first_number))
    life.consumer.clear()
    for output in life.outputs:
        for cursor in output.cursors:
            cursor.position = output_positions.get(cursor, 0)
    life.settled = {place: min(life.settled[place], end) for place, end in life.ends().items()}


@event(alone=True, when=is_single)
def older_snapshot(life, _chance):
    """The disk dies, and the owner puts a snapshot back.

    The gateway continues under the site name that it advises. The old name keeps its history.
    """
    plant, books = life.plant, life.books
    node, snapshot, site = plant.nodes[0], plant.directory / "snapshot", plant.settings["tier.site"]
    take_snapshot(node, snapshot)
    first_number = books.next_number
    positions = {cursor: cursor.position for one in life.outputs for cursor in one.cursors}
    life.step(12)
    node.kill()
    copy_directory(snapshot, node.data_dir)
    plant.start()
    waived, end_number = set(life.consumer.waived), books.next_number
    life.remove(books.select([HISTORY], first_number))
    newer = books.select([HISTORY, ALARMS, METERS], first_number)
    life.discarded |= {reading.number for reading in newer}
    continue_from(life, first_number, positions)
    with life.blocked(life.objects):
        life.step(16)
    life.follow_advice("tier claim --site")
    plant.settings["tier.site"] = node.admin_json("/tier")["site"].rstrip("/")
    life.step()
    with restored_read_only(life, site, waived | set(range(end_number, books.next_number))):
        pass


@event(alone=True, when=lambda plant: not plant.dead)
def new_hardware(life, _chance):
    """`tier flush`, and `tier restore` on empty disks. The tiered topic loses nothing."""
    plant, first = life.plant, life.plant.nodes[0]
    life.write_off()
    interval, plant.settings["tier.upload.interval"] = plant.settings["tier.upload.interval"], "1h"
    plant.restart()
    with life.blocked(life.objects):
        life.step()
    flush(life)
    for node in plant.nodes:
        node.kill()
        shutil.rmtree(node.data_dir)
    plant.settings["tier.upload.interval"] = interval
    first.cli("tier", "restore", "--config", plant.configure(first))
    life.is_restored = True
    life.discarded |= {reading.number for reading in life.books.select([ALARMS, METERS])}
    plant.start()
    if plant.layout != ONE:
        plant.wait_until_whole()
    continue_from(life, 0, {})
    # The saved state has no sessions.
    life.retry(life.session.subscribe, "the subscription")
