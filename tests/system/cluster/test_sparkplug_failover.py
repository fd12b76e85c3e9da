"""Sparkplug's aliases keep their names when the leader of the input changes."""

from support import wait_until
from support.kafka import batch
from support.leadership import wait_for_version
from support.sparkplug import birth, data, message, readings
from support.transforms import deploy_builtin


def test_each_reading_has_the_name_of_its_birth_over_failovers(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("raw")
    cluster.create_topic("out")
    wait_for_version(cluster, 4)
    deploy_builtin(cluster, "decode", "sparkplug", "-i raw -o out")
    expected = []

    def send(path, payload):
        cluster.produce("raw", 0, batch([message(path, payload)]))

    send("NBIRTH/quiet", birth({1: "once"}))
    for number, freezes in enumerate([False, True, False]):
        send("NBIRTH/n", birth({1: f"name {number}"}))
        leader = cluster.leader("raw")
        leader.pause() if freezes else leader.kill()
        cluster.leader("raw", among=cluster.others(leader))
        send("NDATA/n", data(1, -number))
        leader.resume() if freezes else cluster.start(leader)
        send("NDATA/quiet", data(1, -number))
        expected.extend([(f"name {number}", -number), ("once", -number)])
        wait_until(lambda: len(readings(cluster.read("out"))) >= len(expected), "the outputs")
        cluster.wait_until_in_sync("raw")
        # The next leader cannot find the births in the input.
        cluster.cli("topic", "trim", "raw", "--offset", "end")
    assert readings(cluster.read("out")) == expected
