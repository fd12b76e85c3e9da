"""`sluice consume -g` when the group or the way to it is disturbed."""

import contextlib
import fcntl
import json
import os
import signal
import subprocess
import sys
import termios

from support import binary
from support.broker_process import free_port
from support.relay import Relay
from support.stored_files import eventually

from wire import Wire


def run(broker, *arguments, text=None):
    command = [binary(), *arguments, "-b", broker.bootstrap]
    return subprocess.run(command, input=text, capture_output=True, text=True, timeout=50, check=True)


def group(broker):
    """State, members and partitions of the group, once there is one."""
    command = [binary(), "group", "describe", "g", "-b", broker.bootstrap, "--output", "json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    return json.loads(done.stdout)[0] if done.returncode == 0 else {"state": None}


@contextlib.contextmanager
def member(bootstrap, *arguments, **streams):
    """A reader of topic t, which is ended with the test."""
    command = [binary(), "consume", "t", "-g", "g", "-f", "%v\\n", "-b", bootstrap, *arguments]
    process = subprocess.Popen(command, text=True, **streams)
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@contextlib.contextmanager
def stuck_member(broker, *arguments, **streams):
    """A member whose output fills a small pipe that nobody reads, and the end to read it from."""
    near, far = os.pipe()
    fcntl.fcntl(far, fcntl.F_SETPIPE_SZ, 4096)
    waiting = lambda: int.from_bytes(fcntl.ioctl(near, termios.FIONREAD, bytes(4)), sys.byteorder)  # noqa: E731
    with os.fdopen(near) as output, member(broker.bootstrap, *arguments, stdout=far, **streams) as reader:
        os.close(far)
        eventually(lambda: waiting() == 4096, 20, "a full pipe")
        yield reader, output


def test_a_last_commit_that_is_refused_is_an_error(start_broker):
    """Method: the reader is held up behind its last record; meanwhile it loses its place."""
    broker = start_broker()
    run(broker, "produce", "t", "-q", text=("x" * 99 + "\n") * 100)
    with stuck_member(broker, "-n", "100", stderr=subprocess.PIPE) as (reader, output):
        (row,) = group(broker)["members"]
        with Wire(broker.bootstrap) as wire:
            leaving = {"member_id": row["member"], "group_instance_id": None}
            answer = wire.ask("LeaveGroup", 3, group_id="g", members=[leaving])
            assert [one.error_code for one in answer.members] == [0]
        assert len(output.read()) == 10_000
        assert reader.wait(20) == 1
        assert "before the last commit" in reader.stderr.read()


def test_a_member_whose_output_stands_still_can_be_stopped(start_broker):
    """Method: what the pipe holds counts as read, except for the record that is cut."""
    broker = start_broker()
    run(broker, "produce", "t", "-q", text=("x" * 99 + "\n") * 1000)
    with stuck_member(broker) as (reader, output):
        reader.send_signal(signal.SIGTERM)
        assert reader.wait(10) == 0
        assert len(output.read()) == 4096
    left = group(broker)
    assert (left["state"], left["partitions"][0]["committed"]) == ("Empty", 40)


def test_a_group_does_not_wait_for_an_output_that_stands_still(start_broker, tmp_path):
    """Method: another member joins; what the first one had not written is read again. One record was cut."""
    broker = start_broker()
    run(broker, "topic", "create", "t", "-p", "2")
    lines = [f"{number:099}" for number in range(1000)]
    for partition in (0, 1):
        run(broker, "produce", "t", "-q", "-p", str(partition), text="\n".join(lines[partition::2]))
    shown = [tmp_path / "first", tmp_path / "second"]
    with (open(shown[0], "w") as one, open(shown[1], "w") as other,
          stuck_member(broker) as (first, output), member(broker.bootstrap, stdout=other)):
        shared = lambda: [row["assigned"] for row in group(broker)["members"]]  # noqa: E731
        eventually(lambda: shared() == [1, 1], 30, "both are members")
        with subprocess.Popen(["cat"], stdin=output, stdout=one):
            eventually(lambda: group(broker)["total_lag"] == 0, 20, "all is read")
            first.send_signal(signal.SIGTERM)
            assert first.wait(10) == 0
    printed = "".join(path.read_text() for path in shown).splitlines()
    assert sorted(set(printed)) == lines
    assert len(printed) <= len(lines) + 1


def test_an_address_that_leads_nowhere_is_an_error(start_broker):
    """Method: from its second start on, the broker advertises a port that nobody listens on."""
    broker = start_broker()
    run(broker, "topic", "create", "t")
    broker.stop()
    nowhere = f"127.0.0.1:{free_port()}"
    broker.flags = ["--advertise", nowhere]
    broker.start()
    with member(broker.bootstrap, stderr=subprocess.PIPE) as reader:
        assert reader.wait(20) == 1
        assert f"cannot reach {nowhere}" in reader.stderr.read()


def test_a_member_goes_on_when_the_broker_that_was_named_is_gone(start_broker, tmp_path):
    """Method: the broker is reached through a relay once, then where it advertises itself."""
    broker = start_broker()
    run(broker, "topic", "create", "t")
    relay = Relay(broker.bootstrap)
    printed = tmp_path / "printed"
    with open(printed, "w") as output, member(relay.bootstrap, stdout=output) as reader:
        run(broker, "produce", "t", "-q", text="one\n")
        eventually(lambda: printed.read_text() == "one\n", 20, "the first record")
        relay.cut()
        run(broker, "produce", "t", "-q", text="two\n")
        eventually(lambda: group(broker)["partitions"][0]["committed"] == 2, 20, "the commit")
        reader.send_signal(signal.SIGTERM)
        assert reader.wait(10) == 0
    relay.close()
    assert printed.read_text() == "one\ntwo\n"


def test_a_member_that_is_stopped_while_it_joins_leaves(start_broker):
    """Method: the group waits for a member that is stopped; it would wait for a dead one as well."""
    broker = start_broker()
    run(broker, "topic", "create", "t")
    with member(broker.bootstrap, stdout=subprocess.DEVNULL) as first:
        eventually(lambda: group(broker)["state"] == "Stable", 20, "the first member")
        first.send_signal(signal.SIGSTOP)
        with member(broker.bootstrap, stdout=subprocess.DEVNULL) as second:
            eventually(lambda: len(group(broker)["members"]) == 2, 20, "the second one")
            second.send_signal(signal.SIGTERM)
            assert second.wait(10) == 0
        assert len(group(broker)["members"]) == 1


def test_a_member_that_joins_outlives_a_restart(start_broker):
    """Method: the group waits for a member that is stopped while the broker is killed."""
    broker = start_broker()
    run(broker, "topic", "create", "t", "-p", "2")
    with member(broker.bootstrap, stdout=subprocess.DEVNULL) as first:
        eventually(lambda: group(broker)["state"] == "Stable", 20, "the first member")
        first.send_signal(signal.SIGSTOP)
        with member(broker.bootstrap, stdout=subprocess.DEVNULL) as second:
            eventually(lambda: group(broker)["state"] == "PreparingRebalance", 20, "the second one")
            broker.kill()
            broker.start()
            first.send_signal(signal.SIGCONT)
            shared = lambda: [row["assigned"] for row in group(broker).get("members", [])]  # noqa: E731
            eventually(lambda: shared() == [1, 1], 30, "both are members")
            assert second.poll() is None
