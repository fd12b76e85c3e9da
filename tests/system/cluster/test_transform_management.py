"""Chains and the progress of transforms, in a cluster and during its upgrade."""

from support import wait_until
from support.kafka import batch
from support.leadership import wait_for_version
from support.old_releases import HELD_BACK, old_binary
from support.producers import records_of
from support.transforms import deploy_builtin, texts

TABLE = """[[transform]]
name = "copy"
builtin = "keep"
var.FIELDS = "value,who"
input.topic = "raw"
output.topics = ["out"]
"""
THIN = "-i raw --on ingest --var DEADBAND=1"


def test_a_chain_forms_beside_the_last_release_and_a_table_continues_a_deployment(make_cluster):
    def assert_copied(value):
        cluster.produce("raw", 0, batch(records_of([f'{{"value":{value},"who":"Ada"}}'] * 2)))
        expected.append(f'{{"value":{value},"who":null}}')
        wait_until(lambda: expected[-1] in texts(cluster.read("out")), "the copy")
        assert texts(cluster.read("out")) == expected

    cluster, expected = make_cluster(settings=HELD_BACK, start=False), []
    first, _, last = cluster.nodes
    last.program = old_binary()
    cluster.start()
    cluster.create_topic("raw")
    wait_for_version(cluster, 3)
    deploy_builtin(first, "copy", "keep", "-i raw -o out --var FIELDS=value,who")
    deploy_builtin(first, "hide", "redact", "-i raw --on ingest --var FIELDS=who")
    deploy_builtin(first, "thin", "deadband", THIN)
    last.stop()
    last.program = None
    cluster.start(last)
    cluster.wait_until_in_sync("raw")
    assert_copied(10)
    for node in cluster.nodes:
        node.kill()
        node.tables += TABLE
    cluster.start()
    assert_copied(20)
    cluster.leader("raw").kill()
    assert_copied(30)
