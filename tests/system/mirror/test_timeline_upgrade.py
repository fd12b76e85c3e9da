"""Waiting readings keep their true time through an upgrade from 0.4.0 and a rollback to it."""

import contextlib

import pytest

from support import wait_until
from support.cluster import Cluster
from support.http_ingest import Http, listen
from support.old_releases import old_binary
from support.true_time import HOUR, Uplink, clocked_gateway, is_marked
from support.wall_clock import WallClock

RELEASE_0_4 = "a9a7af3b"


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


@pytest.mark.parametrize("is_rollback", [False, True])
def test_a_gateway_changes_its_release_with_a_backlog(stack, tmp_path, is_rollback):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, -3 * HOUR)
    programs = [old_binary(RELEASE_0_4), gateway.program]
    gateway.program, next_program = reversed(programs) if is_rollback else programs
    stack.enter_context(gateway)
    uplink.publish(gateway, b"slow")
    clock.synchronize()
    uplink.publish(gateway, b"right")
    gateway.stop()
    clock.boot(0)
    gateway.program = next_program
    gateway.start()
    uplink.mend(gateway)
    records = uplink.received(2)
    assert uplink.errors(records) == [(b"slow", 0, -3), (b"right", 0, None)]
    assert not any(is_marked(record) for record in records)


def test_a_mixed_cluster_with_a_time_service_marks_nothing(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    clock = WallClock(tmp_path)
    clock.synchronize()
    cluster = Cluster(tmp_path / "site")
    for node in cluster.nodes:
        node.tables, node.environment = uplink.mirror, clock.environment
    cluster.nodes[0].program = old_binary(RELEASE_0_4)
    clients = [Http(listen(node)) for node in cluster.nodes]
    stack.enter_context(cluster)
    cluster.create_topic("mqtt", 1, replicas=[2, 1, 3])
    cluster.wait_until_in_sync("mqtt")
    wait_until(lambda: cluster.leader("mqtt") is not cluster.nodes[0], "an upgraded leader")
    for client in clients:
        assert client.post("/topics/mqtt", b"21.5").status == 200
    uplink.link.mend()
    assert [is_marked(record) for record in uplink.received(3)] == [False] * 3
