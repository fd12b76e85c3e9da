"""The command line of sluice against the broker at BOOTSTRAP: any Kafka broker will do.

The binary is SLUICE, or the release build. librdkafka is the second opinion on what was written.
"""

import contextlib
import json
import os
import pathlib
import pty
import signal
import socket
import subprocess
import threading
import time

import pytest
from conftest import eventually, fresh
from confluent_kafka import Consumer, Producer

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
ROOT = pathlib.Path(__file__).resolve().parents[3]


@pytest.fixture(scope="session")
def binary():
    if "SLUICE" in os.environ:
        return os.environ["SLUICE"]
    metadata = subprocess.run(
        ["cargo", "metadata", "--no-deps", "--format-version", "1"],
        cwd=ROOT, check=True, capture_output=True,
    )
    return json.loads(metadata.stdout)["target_directory"] + "/optimised/sluice"


@pytest.fixture
def sluice(binary, bootstrap):
    """Runs a command to its end; fails if it ends with another code than expected."""

    def run(*arguments, text=None, code=0):
        environment = dict(os.environ, SLUICE_BROKERS=bootstrap)
        done = subprocess.run(
            [binary, *map(str, arguments)], input=text, capture_output=True, text=True,
            timeout=50, env=environment, check=False,
        )
        assert done.returncode == code, (arguments, done.stdout, done.stderr)
        return done

    return run


@pytest.fixture
def table(sluice):
    """Runs a command with --output json and returns what it printed."""
    return lambda *arguments: json.loads(sluice(*arguments, "--output", "json").stdout)


@pytest.fixture
def topic(sluice):
    def create(partitions=1, *arguments):
        name = fresh("cli")
        sluice("topic", "create", name, "-p", partitions, *arguments)
        return name

    return create


@pytest.fixture
def following(binary, bootstrap):
    """Starts `consume`, which reads on; it is killed when it takes too long, and reading from it ends."""

    @contextlib.contextmanager
    def follow(name, *arguments, seconds=40):
        command = [binary, "consume", name, "-b", bootstrap, *arguments]
        process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        )
        too_late = threading.Timer(seconds, process.kill)
        too_late.start()
        try:
            yield process
            process.send_signal(signal.SIGINT)
            assert process.wait(10) == 0
        finally:
            too_late.cancel()
            process.kill()
            process.communicate()

    return follow


@pytest.fixture
def records(sluice):
    """All records of a topic, as `consume` prints them."""

    def consume(name, *arguments):
        lines = sluice("consume", name, "-o", ":end", *arguments).stdout.splitlines()
        return [json.loads(line) for line in lines]

    return consume


def test_topics_are_created_listed_and_deleted(sluice, table):
    first, second = fresh("cli"), fresh("cli")
    created = table("topic", "create", first, second, "-p", 3, "-r", 1, "-c", "retention.ms=7200000")
    assert [row["status"] for row in created] == ["created", "created"]
    listed = {row["name"]: row for row in table("topic", "list")}
    assert listed[first] == {"name": first, "partitions": 3, "replicas": 1}
    assert first in sluice("topic", "list").stdout
    again = sluice("topic", "create", first, code=1)
    assert again.stderr.startswith(f"sluice: topic {first}: TOPIC_ALREADY_EXISTS: ")
    assert len(again.stderr.splitlines()) == 1
    assert table("topic", "create", first, "--if-not-exists")[0]["status"] == "exists"
    sluice("topic", "delete", first, second)
    eventually(lambda: not {first, second} & {row["name"] for row in table("topic", "list")})
    gone = sluice("topic", "delete", first, code=1)
    assert f"topic {first}: UNKNOWN_TOPIC_OR_PARTITION" in gone.stderr


def test_a_topic_that_is_named_twice_is_refused_once(sluice):
    name = fresh("cli")
    refused = sluice("topic", "create", name, name, code=1)
    assert refused.stderr == f"sluice: topic {name}: INVALID_REQUEST: Duplicate topic name.\n"


def test_describe_tells_settings_with_source_and_partitions_with_offsets(sluice, table, topic):
    name = topic(2, "-c", "retention.ms=7200000")
    sluice("produce", name, "-p", 1, text="a\nb\n")
    (described,) = table("topic", "describe", name)
    assert (described["name"], described["partition_count"]) == (name, 2)
    configs = {row["name"]: row for row in described["configs"]}
    assert configs["retention.ms"] == {
        "name": "retention.ms", "value": "7200000", "source": "topic",
    }
    assert configs["cleanup.policy"]["source"] == "default"
    zero, one = described["partitions"]
    assert (zero["start"], zero["end"], one["start"], one["end"]) == (0, 0, 0, 2)
    assert zero["leader"] in zero["replicas"] and one["bytes"] > 0
    missing = sluice("topic", "describe", fresh("cli"), code=1)
    assert "UNKNOWN_TOPIC_OR_PARTITION" in missing.stderr


def test_alter_changes_settings_and_partitions(sluice, table, topic):
    name = topic()

    def retention():
        (described,) = table("topic", "describe", name)
        configs = {row["name"]: row for row in described["configs"]}
        return configs["retention.ms"]["value"], configs["retention.ms"]["source"]

    before = retention()
    sluice("topic", "alter", name, "-s", "retention.ms=3600000", "--partitions", 3)
    eventually(lambda: retention() == ("3600000", "topic"))
    eventually(lambda: table("topic", "describe", name)[0]["partition_count"] == 3)
    # As `topic create` has it.
    sluice("topic", "alter", name, "-c", "retention.ms=7200000")
    eventually(lambda: retention() == ("7200000", "topic"))
    sluice("topic", "alter", name, "--delete", "retention.ms")
    eventually(lambda: retention() == before)
    fewer = sluice("topic", "alter", name, "--partitions", 1, code=1)
    assert f"topic {name}: INVALID_PARTITIONS: " in fewer.stderr
    sluice("topic", "alter", name, code=2)
    assert "no setting nope" in sluice("topic", "alter", name, "-d", "nope", code=1).stderr


def test_trim_by_offset_by_time_and_to_the_end(sluice, table, topic, records):
    name = topic()
    sluice("produce", name, "-q", text="".join(f"{number}\n" for number in range(10)))
    trimmed = table("topic", "trim", name, "--offset", 4)
    assert trimmed == [{"partition": 0, "status": "trimmed", "start": 4}]
    assert [record["value"] for record in records(name)] == ["4", "5", "6", "7", "8", "9"]
    beyond = sluice("topic", "trim", name, "--offset", 11, code=1)
    assert f"topic {name}, partition 0, offset 11: OFFSET_OUT_OF_RANGE" in beyond.stderr
    assert table("topic", "trim", name, "--before", "@-1h")[0]["start"] == 4
    assert table("topic", "trim", name, "--offset", "end")[0]["start"] == 10
    assert records(name) == []


@pytest.mark.parametrize("codec", CODECS)
def test_records_of_every_codec_go_there_and_back(sluice, topic, records, codec):
    name = topic(3)
    text = "".join(f"key-{number} value {number}\n" for number in range(300))
    shown = sluice(
        "produce", name, "-f", "%k %v\\n", "-H", "a=1", "-H", "b=", "-z", codec, text=text
    ).stdout
    assert shown.count("Produced to partition ") == 300
    found = records(name)
    assert {record["key"]: record["value"] for record in found} == {
        f"key-{number}": f"value {number}" for number in range(300)
    }
    assert len(found) == 300
    expected = [{"key": "a", "value": "1"}, {"key": "b", "value": ""}]
    assert all(record["headers"] == expected for record in found)


@pytest.mark.parametrize("policy, megabytes", [("delete", 40), ("compact", 20)])
def test_what_compresses_very_well_can_be_read_again(sluice, topic, policy, megabytes):
    name = topic(1, "-c", f"cleanup.policy={policy}")
    value = "x" * (megabytes << 20)
    sluice("produce", name, "-q", "-k", "a", "-z", "zstd", text=value)
    assert sluice("consume", name, "-o", ":end", "-f", "%v").stdout == value


def test_keys_go_where_librdkafkas_murmur2_puts_them(sluice, topic, records, bootstrap):
    name = topic(7)
    keys = [f"customer-{number}" for number in range(200)]
    producer = Producer({"bootstrap.servers": bootstrap, "partitioner": "murmur2_random"})
    for key in keys:
        producer.produce(name, b"theirs", key)
    assert producer.flush(20) == 0
    sluice("produce", name, "-q", "-f", "%k,%v\\n", text="".join(f"{key},ours\n" for key in keys))
    places = {"theirs": {}, "ours": {}}
    for record in records(name):
        places[record["value"]][record["key"]] = record["partition"]
    assert len(places["ours"]) == 200
    assert places["ours"] == places["theirs"]


def test_librdkafka_reads_nulls_headers_and_bytes_that_we_wrote(sluice, topic, bootstrap):
    name = topic()
    sluice("produce", name, "-f", "%k,%v\\n", "-Z", "-H", "h=ü", text="k,\n,v\n")
    consumer = Consumer({
        "bootstrap.servers": bootstrap, "group.id": fresh("cli"), "auto.offset.reset": "earliest",
    })
    consumer.subscribe([name])
    try:
        read = eventually(lambda: consumer.consume(2, 10), 30)
    finally:
        consumer.close()
    assert [(one.key(), one.value()) for one in read] == [(b"k", None), (b"", b"v")]
    assert read[0].headers() == [("h", "ü".encode())]


def test_offsets_that_produce_prints_are_those_of_the_records(sluice, topic, records):
    name = topic(2)
    lines = sluice("produce", name, "--output", "json", text="a\nb\nc\n").stdout.splitlines()
    shown = [json.loads(line) for line in lines]
    assert len(shown) == 3
    by_place = {(record["partition"], record["offset"]): record for record in records(name)}
    for place, value in zip(shown, "abc"):
        record = by_place[place["partition"], place["offset"]]
        assert (record["value"], record["timestamp"]) == (value, place["timestamp"])


def test_acks_of_nobody_and_a_record_that_is_too_large(sluice, topic, records):
    name = topic(1, "-c", "max.message.bytes=1000")
    sluice("produce", name, "--acks", 0, text="quick\n")
    eventually(lambda: [record["value"] for record in records(name)] == ["quick"])
    large = sluice("produce", name, text="x" * 2000 + "\n", code=1)
    assert f"topic {name}, partition 0: MESSAGE_TOO_LARGE: " in large.stderr
    sluice("produce", name, "-p", 1, text="x\n", code=2)
    bad = sluice("produce", name, "-f", "%k %v\\n", text="nospace\n", code=1)
    assert "input record 1" in bad.stderr


@pytest.mark.parametrize("bad, reason", [
    ("9 c", "there is no partition 9, only 0 to 1"), ("c", "\" \" is missing"),
])
def test_what_stands_before_a_bad_record_is_written(sluice, topic, records, bad, reason):
    name = topic(2)
    failed = sluice("produce", name, "-f", "%p %v\\n", text=f"0 a\n1 b\n{bad}\n0 d\n", code=1)
    assert failed.stderr.startswith("sluice: input record 3: ") and reason in failed.stderr
    assert sorted(record["value"] for record in records(name)) == ["a", "b"]


def test_batches_are_as_large_as_the_topic_allows(sluice, topic, records):
    name = topic(1, "-c", "max.message.bytes=1000")
    lines = [str(number) for number in range(2000)]
    sluice("produce", name, "-q", text="\n".join(lines))
    assert [record["value"] for record in records(name)] == lines
    # Headers count, and what does not compress takes a little more than it had.
    noise = [os.urandom(60).hex() for _ in range(40)]
    for codec in CODECS:
        sluice("produce", name, "-q", "-H", "site=" + "x" * 200, "-z", codec, text="\n".join(noise))
    assert [record["value"] for record in records(name)][2000:] == noise * len(CODECS)


def test_a_line_is_sent_before_the_input_ends(binary, bootstrap, topic):
    name = topic()
    with subprocess.Popen(
        [binary, "produce", name, "-b", bootstrap], stdin=subprocess.PIPE,
        stdout=subprocess.PIPE, text=True,
    ) as process:
        for offset in range(2):
            process.stdin.write("line\n")
            process.stdin.flush()
            assert f"at offset {offset} " in process.stdout.readline()
        process.stdin.close()
        assert process.wait(20) == 0


def test_many_lines_keep_their_order(sluice, topic):
    name = topic()
    text = "".join(f"{number:06}\n" for number in range(200_000))
    sluice("produce", name, "-q", "-z", "lz4", text=text)
    assert sluice("consume", name, "-o", "start:end", "-f", "%v\\n").stdout == text


def test_where_consume_starts_and_stops(sluice, topic):
    name = topic()
    sluice("produce", name, "-q", text="".join(f"{number}\n" for number in range(10)))
    middle = time.time_ns() // 1_000_000 + 1
    time.sleep(0.05)
    sluice("produce", name, "-q", text="10\n11\n")
    rows = [
        ("start:end", range(12)), (":end", range(12)), ("8:end", range(8, 12)),
        ("3:5", range(3, 5)), ("+9:end", range(9, 12)), ("-2:end", range(10, 12)),
        ("-100:3", range(3)), (f"@{middle}:end", [10, 11]), (f"start:@{middle}", range(10)),
        ("@-1h:4", range(4)), ("@2001-02-03T04:05:06Z:2", range(2)), ("end:end", []),
        (f"10:@{time.time_ns() // 1_000_000 + 1}", [10, 11]),
    ]
    for offset, expected in rows:
        shown = sluice("consume", name, "-o", offset, "-f", "%v ").stdout.split()
        assert shown == [str(number) for number in expected], offset
    assert sluice("consume", name, "-e", "-n", 3, "-f", "%o,").stdout == "0,1,2,"
    assert sluice("consume", name, "-e", "-o", "end").stdout == ""
    behind = sluice("consume", name, "-e", "-o", 500)
    assert (behind.stdout, behind.stderr.count("there is nothing from offset 500 on")) == ("", 1)
    assert "not an offset" in sluice("consume", name, "-o", "last", code=2).stderr


def test_formats_of_consume(sluice, topic):
    name = topic()
    sluice("produce", name, "-f", "%h|%k|%v\\n", text="a=1,b=2|key|välue\n")
    shown = sluice(
        "consume", name, "-e", "-f", "%t/%p@%o %k=%v %h %K %V %H %k{hex} %v{base64}%%\\t\\n"
    ).stdout
    assert shown == f"{name}/0@0 key=välue a=1,b=2 3 6 2 6b6579 dsOkbHVl%\t\n"
    assert "%x" in sluice("consume", name, "-f", "%x", code=2).stderr


def test_partitions_and_topics_can_be_chosen(sluice, topic):
    first, second = topic(3), topic(1)
    for partition in range(3):
        sluice("produce", first, "-q", "-p", partition, text=f"{partition}\n")
    sluice("produce", second, "-q", text="other\n")
    shown = sluice("consume", first, "-e", "-p", "0,2", "-f", "%v\\n").stdout
    assert sorted(shown.split()) == ["0", "2"]
    both = sluice("consume", first, second, "-e", "-f", "%v\\n").stdout
    assert sorted(both.split()) == ["0", "1", "2", "other"]
    assert "there is no partition 3" in sluice("consume", first, "-p", 3, code=2).stderr


def test_consume_follows_until_it_is_interrupted(sluice, topic, following):
    name = topic()
    with following(name, "-f", "%v\\n") as process:
        for value in ("one", "two"):
            sluice("produce", name, "-q", text=f"{value}\n")
            assert process.stdout.readline() == f"{value}\n"
        # A terminal and a wrapper script may both pass the signal on.
        for _ in range(2):
            process.send_signal(signal.SIGINT)
            time.sleep(0.05)


def test_a_stop_in_the_future_ends_at_its_time(bootstrap, sluice, topic, following):
    name = topic()
    sluice("produce", name, "-q", text="before\n")
    stop_ms = time.time_ns() // 1_000_000 + 3000
    with following(name, "-o", f"start:@{stop_ms}", "-f", "%v\\n") as process:
        assert process.stdout.readline() == "before\n"
        producer = Producer({"bootstrap.servers": bootstrap})
        producer.produce(name, "early", timestamp=stop_ms - 1)
        producer.produce(name, "late", timestamp=stop_ms)
        assert producer.flush(10) == 0
        assert process.stdout.read() == "early\n"
    # Nothing comes any more.
    stop_ms = time.time_ns() // 1_000_000 + 500
    sluice("consume", name, "-o", f"end:@{stop_ms}")


def test_members_without_partitions_stop_at_their_time(topic, following):
    name, group = topic(), fresh("cli")
    stop_ms = time.time_ns() // 1_000_000 + 3000
    stopping = ("-g", group, "-o", f"end:@{stop_ms}")
    # One partition and three members: at least one of those that stop has none.
    with following(name, "-g", group), following(name, *stopping) as one, following(name, *stopping) as other:
        assert (one.stdout.read(), other.stdout.read()) == ("", "")


@pytest.mark.parametrize("group", [False, True])
def test_partitions_that_are_added_are_read(sluice, topic, following, group):
    name = topic()
    more = ["-g", fresh("cli")] if group else []
    with following(name, "-f", "%p %v\\n", *more) as process:
        sluice("produce", name, "-q", text="one\n")
        assert process.stdout.readline() == "0 one\n"
        sluice("topic", "alter", name, "-p", 2)
        sluice("produce", name, "-q", "-p", 1, text="two\n")
        assert process.stdout.readline() == "1 two\n"


def test_a_signal_ends_consume_although_nobody_reads_its_output(sluice, topic, following):
    name = topic()
    # Far more than a pipe holds; the fixture sends the signal.
    sluice("produce", name, "-q", text=("x" * 99 + "\n") * 10_000)
    with following(name, "-f", "%v\n") as process:
        assert process.stdout.read(1) == "x"


@pytest.mark.parametrize("count", [2, 7])
def test_a_topic_that_is_made_again_is_read_from_its_start(sluice, topic, following, count):
    name = topic()
    sluice("produce", name, "-q", text="old\n" * 5)
    with following(name, "-f", "%v\\n") as process:
        assert [process.stdout.readline() for _ in range(5)] == ["old\n"] * 5
        time.sleep(0.05)  # so that the deletion meets a fetch in flight
        process.send_signal(signal.SIGSTOP)
        sluice("topic", "delete", name)
        sluice("topic", "create", name, "-p", 1)
        new = [f"{number}\n" for number in range(count)]
        sluice("produce", name, "-q", text="".join(new))
        process.send_signal(signal.SIGCONT)
        assert [process.stdout.readline() for _ in range(count)] == new


def test_a_reader_that_goes_away_is_no_error(binary, bootstrap, sluice, topic):
    name = topic()
    sluice("produce", name, "-q", text="x" * 99 + "\n" + "y\n" * 300_000)
    command = f"'{binary}' consume {name} -b {bootstrap} -f '%v\\n' | head -c 3; echo ${{PIPESTATUS[0]}}"
    done = subprocess.run(
        ["bash", "-c", command], capture_output=True, text=True, timeout=50, check=True
    )
    assert (done.stdout, done.stderr) == ("xxx0\n", "")


@pytest.mark.parametrize("more", ["", "--output json"])
def test_records_are_written_to_the_end_when_nobody_reads_the_report(
        binary, bootstrap, sluice, topic, more):
    name, count = topic(), 300_000
    command = (f"seq {count} | '{binary}' produce {name} -b {bootstrap} {more} | head -1 >/dev/null;"
               " echo ${PIPESTATUS[1]}")
    done = subprocess.run(
        ["bash", "-c", command], capture_output=True, text=True, timeout=50, check=True
    )
    assert (done.stdout, done.stderr) == ("0\n", "")
    last = sluice("consume", name, "-o", "-1", "-e", "-f", "%o %v\\n").stdout
    assert last == f"{count - 1} {count}\n"


def test_what_is_no_broker_is_called_so(sluice):
    with socket.create_server(("127.0.0.1", 0)) as server:
        def answer():
            with server.accept()[0] as connection:
                connection.recv(1)
                connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

        thread = threading.Thread(target=answer)
        thread.start()
        address = f"127.0.0.1:{server.getsockname()[1]}"
        failed = sluice("topic", "list", "-b", address, code=1)
        thread.join(10)
    assert failed.stderr.count("\n") == 1 and "no Kafka broker" in failed.stderr, failed.stderr


def test_a_group_goes_on_where_it_stopped_and_can_seek(sluice, table, topic):
    name, group = topic(2), fresh("cli")
    sluice("produce", name, "-q", "-p", 0, text="1\n2\n3\n")
    sluice("produce", name, "-q", "-p", 1, text="4\n")
    read = lambda *more: sorted(  # noqa: E731
        sluice("consume", name, "-g", group, "-e", "-f", "%v\\n", *more).stdout.split()
    )
    assert read("-n", 4) == ["1", "2", "3", "4"]
    assert read() == []
    assert group in [row["group"] for row in table("group", "list") if row["state"] == "Empty"]
    (described,) = table("group", "describe", group)
    assert (described["state"], described["total_lag"]) == ("Empty", 0)
    places = {row["partition"]: row for row in described["partitions"]}
    assert (places[0]["committed"], places[0]["end"], places[0]["lag"]) == (3, 3, 0)
    moved = table("group", "seek", group, "--to", "start")
    assert [(row["before"], row["now"]) for row in moved] == [(3, 0), (1, 0)]
    assert table("group", "describe", group)[0]["total_lag"] == 4
    sluice("group", "seek", group, "--to", "end", "--topics", name)
    assert read() == []
    sluice("group", "seek", group, "--to", "@-1h")
    assert read() == ["1", "2", "3", "4"]
    sluice("group", "delete", group)
    assert f"group {group}: GROUP_ID_NOT_FOUND" in sluice(
        "group", "describe", group, code=1
    ).stderr


def test_records_that_print_nothing_are_committed(sluice, table, topic):
    name, group = topic(), fresh("cli")
    sluice("produce", name, "-q", text="a\nb\n")
    assert sluice("consume", name, "-g", group, "-n", 2, "-f", "").stdout == ""
    assert table("group", "describe", group)[0]["total_lag"] == 0


def test_a_group_seeks_to_the_offsets_of_a_file(sluice, table, topic, tmp_path):
    name, group = topic(2), fresh("cli")
    sluice("produce", name, "-q", "-p", 1, text="a\nb\nc\n")
    offsets = tmp_path / "offsets"
    offsets.write_text(f"{name} 1 2\n\n{name} 0 0\n")
    assert len(table("group", "seek", group, "--to-file", offsets)) == 2
    assert sluice("consume", name, "-g", group, "-e", "-f", "%v").stdout == "c"
    # Where nothing is or will be next, the nearest offset is taken, and told.
    offsets.write_text(f"{name} 1 4000\n")
    moved = sluice("group", "seek", group, "--to-file", offsets, "--output", "json")
    assert [row["now"] for row in json.loads(moved.stdout)] == [3]
    assert "offset 4000 is out of range; using 3" in moved.stderr
    offsets.write_text("nonsense\n")
    assert "line 1" in sluice("group", "seek", group, "--to-file", offsets, code=2).stderr
    # One partition that is not there: none is moved.
    offsets.write_text(f"{name} 1 0\n{name} 7 0\n")
    assert "partition 7" in sluice("group", "seek", group, "--to-file", offsets, code=1).stderr
    assert sluice("consume", name, "-g", group, "-e", "-f", "%v").stdout == ""


def test_reading_ends_when_nobody_takes_the_output(binary, bootstrap, sluice, topic):
    name = topic()
    sluice("produce", name, "-q", text="a\nb\n")
    for arguments in [], ["-g", fresh("cli")]:
        command = [binary, "consume", name, "-b", bootstrap, "-f", "%v\\n", *arguments]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        too_late = threading.Timer(40, process.kill)
        too_late.start()
        try:
            assert process.stdout.readline() == b"a\n"
            process.stdout.close()
            assert (process.wait(), process.stderr.read()) == (0, b"")
        finally:
            too_late.cancel()
            process.kill()
            process.wait()


def test_two_members_share_the_partitions_and_one_takes_over(
    binary, bootstrap, sluice, table, topic, tmp_path
):
    name, group = topic(4), fresh("cli")
    members = []
    for number in range(2):
        output = open(tmp_path / str(number), "w", encoding="utf-8")  # noqa: SIM115
        members.append(subprocess.Popen(
            [binary, "consume", name, "-b", bootstrap, "-g", group, "-f", "%v\\n"], stdout=output
        ))
        output.close()
    shown = lambda: [  # noqa: E731
        (tmp_path / str(number)).read_text().split() for number in range(2)
    ]
    try:
        def shares():
            group_state = sluice_or_none(binary, bootstrap, group)
            return group_state and sorted(row["assigned"] for row in group_state["members"])

        eventually(lambda: shares() == [2, 2], 30)
        busy = sluice("group", "seek", group, "--to", "start", code=1)
        assert f"group {group} is Stable: stop its members first (2)" in busy.stderr
        for partition in range(4):
            sluice("produce", name, "-q", "-p", partition, text=f"{partition}\n")
        eventually(lambda: [len(values) for values in shown()] == [2, 2])
        members[0].send_signal(signal.SIGTERM)
        assert members[0].wait(10) == 0
        eventually(lambda: shares() == [4], 30)
        for partition in range(4):
            sluice("produce", name, "-q", "-p", partition, text=f"{partition + 4}\n")
        eventually(lambda: len(sum(shown(), [])) == 8)
        assert sorted(sum(shown(), [])) == [str(number) for number in range(8)]
        members[1].send_signal(signal.SIGINT)
        assert members[1].wait(10) == 0
        (described,) = table("group", "describe", group)
        assert (described["state"], described["total_lag"]) == ("Empty", 0)
    finally:
        for member in members:
            member.kill()
            member.wait()


def test_a_group_hears_from_a_member_while_its_reader_is_slow(
        binary, bootstrap, sluice, topic, following):
    name, group = topic(), fresh("cli")
    sluice("produce", name, "-q", text=("x" * 99 + "\n") * 10_000)

    def committed():
        (partition,) = (sluice_or_none(binary, bootstrap, group) or {"partitions": [{}]})["partitions"]
        return partition.get("committed")

    with following(name, "-g", group, "-f", "%v\\n") as process:
        # Far more than a pipe holds comes with the first fetch.
        shown = process.stdout.read(100_000)
        eventually(committed, 30)
        process.send_signal(signal.SIGINT)
        shown += process.stdout.read()
    assert committed() == shown.count("\n")


def test_a_group_that_starts_at_the_end_misses_nothing_between_two_readers(
        binary, bootstrap, sluice, topic, following):
    name, group = topic(), fresh("cli")

    def has_member():
        found = sluice_or_none(binary, bootstrap, group)
        return found and [row["assigned"] for row in found["members"]] == [1]

    with following(name, "-g", group, "-o", "end"):
        eventually(has_member, 30)
    sluice("produce", name, "-q", text="alarm\n")
    assert sluice("consume", name, "-g", group, "-o", "end", "-e", "-f", "%v").stdout == "alarm"


def sluice_or_none(binary, bootstrap, group):
    """The group if it can be described now."""
    done = subprocess.run(
        [binary, "group", "describe", group, "-b", bootstrap, "--output", "json"],
        capture_output=True, text=True, timeout=50, check=False,
    )
    return json.loads(done.stdout)[0] if done.returncode == 0 else None


def test_cluster_info_names_the_broker_that_answers(table, sluice, bootstrap, topic):
    topic(2)
    info = table("cluster", "info")
    assert info["cluster_id"]
    assert f"127.0.0.1:{bootstrap.rsplit(':', 1)[1]}" in [
        f"{broker['host']}:{broker['port']}" for broker in info["brokers"]
    ]
    assert info["topics"] >= 1 and info["partitions"] >= 2
    assert "CLUSTER-ID" in sluice("cluster", "info").stdout


def test_wrong_calls_and_absent_brokers_have_their_own_codes(binary, sluice):
    done = subprocess.run(
        [binary, "topic", "list", "--brokers", "127.0.0.1:1"],
        capture_output=True, text=True, timeout=20, check=False,
    )
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == (
        "sluice: cannot reach 127.0.0.1:1: connection refused; "
        "is the broker running? start it with `sluice start`\n"
    )
    sluice("topic", code=2)
    sluice("topic", "create", code=2)
    sluice("consume", code=2)
    sluice("topic", "list", "--brokers", "a:b", code=2)
    for command in ("topic create", "produce", "consume", "group seek"):
        assert "Examples:" in sluice(*command.split(), "--help").stdout
    missing = fresh("cli")
    assert sluice("consume", missing, "-e", code=1).stderr.startswith(
        f"sluice: topic {missing}: UNKNOWN_TOPIC_OR_PARTITION: "
    )


@pytest.mark.parametrize("silence", [[], ["--quiet"]])
def test_a_terminal_shows_how_far_long_work_is_where_its_output_goes_elsewhere(
        binary, bootstrap, topic, records, silence):
    name = topic()
    near, far = pty.openpty()
    process = subprocess.Popen(
        [binary, "produce", name, "-b", bootstrap, *silence],
        stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=far,
    )
    os.close(far)
    too_late = threading.Timer(40, process.kill)
    too_late.start()
    try:
        process.stdin.write(b"early\n")
        process.stdin.flush()
        eventually(lambda: records(name), what="the first record")
        time.sleep(1.5)  # A line comes once a second.
        process.stdin.write(b"late\n")
        process.stdin.close()
        shown = b""
        with contextlib.suppress(OSError):  # The end of a terminal.
            while piece := os.read(near, 4096):
                shown += piece
        assert process.wait(10) == 0
    finally:
        too_late.cancel()
        process.kill()
        process.wait()
        os.close(near)
    assert (b"2 records, 9 B, " in shown) != bool(silence), shown


def test_a_record_that_is_too_large_names_the_limit(sluice, topic):
    refused = sluice("produce", topic(), text="x" * 10_000_000, code=1).stderr
    assert "socket.request.max.bytes" in refused or "MESSAGE_TOO_LARGE" in refused
