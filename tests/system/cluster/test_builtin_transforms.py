"""Built-in transforms during an upgrade and over changes of leadership."""

from support import free_port, wait_until
from support.kafka import batch
from support.leadership import lead_from_preferred, wait_for_version
from support.mirror_tables import completed
from support.producers import records_of
from support.transforms import deploy_builtin, texts
from support.two_gateways import WitnessedCluster


def test_deadband_forgets_a_partition_that_another_node_has_led(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("raw")
    wait_for_version(cluster, 4)
    leader = lead_from_preferred(cluster, "raw")
    deploy_builtin(leader, "thin", "deadband", "--var DEADBAND=1 -i raw --on ingest")
    cluster.produce("raw", 0, batch(records_of(["20", "20"])))
    leader.pause()
    cluster.leader("raw", among=cluster.others(leader))
    cluster.produce("raw", 0, batch(records_of(["25"])))
    leader.resume()
    cluster.wait_until_in_sync("raw")
    assert lead_from_preferred(cluster, "raw") is leader
    cluster.produce("raw", 0, batch(records_of(["20"])))
    assert texts(cluster.read("raw")) == ["20", "25", "20"]


def test_a_witness_does_not_miss_the_mirror_of_a_transform(make_cluster):
    cluster = make_cluster(start=False, kind=WitnessedCluster)
    for node in cluster.nodes[:2]:
        node.tables += completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = ["127.0.0.1:{free_port()}"]\n'
        )
    cluster.start()
    first = cluster.nodes[0]
    wait_for_version(cluster, 4)
    flags = "--name r --builtin redact --var FIELDS=ssn --input-topic people --on mirror"
    first.cli("transform", "deploy", *flags.split(), "--mirror", "hq")
    wait_until(lambda: cluster.witness.admin_json("/transforms")["transforms"], "the witness")
    assert "not configured" not in first.status_text()
