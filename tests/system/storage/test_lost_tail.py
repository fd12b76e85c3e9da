"""Records that a topic need not flush, and a crash that takes them."""

import itertools
import signal
import subprocess
import time

import pytest
from support import binary
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from support.stored_files import eventually


def run(broker, *arguments, text=None):
    command = [binary(), *arguments, "-b", broker.bootstrap]
    return subprocess.run(command, input=text, capture_output=True, text=True, timeout=50, check=True)


def produce_and_look(broker, printed):
    run(broker, "produce", "t", "-q", text="new\n")
    return b"new\n" in printed.read_bytes()


@pytest.mark.default
def test_a_reader_behind_a_lost_tail_goes_on_at_the_end(start_broker, tmp_path):
    """Goal: nothing is printed again. Method: kill -9 right after records that were not flushed."""
    broker = start_broker()
    client = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
    topic = NewTopic("t", num_partitions=1, config={"flush.messages": "1000000"})
    admin = AdminClient(client)
    admin.create_topics([topic])["t"].result(20)
    run(broker, "produce", "t", "-q", text="old\n" * 1000)
    broker.stop()
    broker.start()
    printed = tmp_path / "printed"
    command = [binary(), "consume", "t", "-o", "end", "-f", "%v\\n", "-b", broker.bootstrap]
    with open(printed, "wb") as out, subprocess.Popen(command, stdout=out) as reader:
        try:
            producer = Producer(client | {"linger.ms": 0})
            # The first one that is printed shows that the reader has found the end.
            deadline = time.monotonic() + 60
            for number in itertools.count():
                assert time.monotonic() < deadline, "the reader prints nothing"
                producer.produce("t", f"lost {number}")
                assert producer.flush(60) == 0
                if printed.stat().st_size:
                    break
            broker.kill()
            broker.start()
            # What comes before the reader is back, it cannot tell from what it has read.
            eventually(lambda: produce_and_look(broker, printed), 60, "a new record")
        finally:
            reader.send_signal(signal.SIGINT)
    assert b"old" not in printed.read_bytes()
