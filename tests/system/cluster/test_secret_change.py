"""The three rounds of docs/features/credentials/renew-a-site.md#the-cluster-secret."""

import secrets

from support import wait_until
from support.kafka import Record, batch
from support.secure import secret_file

ACCEPTED = "cluster.secret.accepted.file"


def test_the_secret_changes_one_node_at_a_time_without_a_refused_link(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.create_topic("t")
    old, new = cluster.secret_file, secret_file(tmp_path / "new.secret", secrets.token_hex(32))
    offsets = []
    for own, accepted in [(old, new), (new, old), (new, "off")]:
        for node in cluster.nodes:
            node.stop()
            node.secret_file, node.settings[ACCEPTED] = own, str(accepted)
            cluster.start(node)
            wait_until(
                lambda: cluster.cli("cluster", "health", check=False).returncode == 0,
                "a healthy cluster",
            )
            offsets.append(cluster.produce("t", 0, batch([Record(None, b"a", -1)])))
    assert offsets == sorted(set(offsets))
    assert not any("peer_secret" in node.log() for node in cluster.nodes)

    *others, late = cluster.nodes
    late.stop()
    # It still accepts the others, so it is their check that refuses it.
    late.secret_file, late.settings[ACCEPTED] = old, str(new)
    late.spawn()
    for node in others:
        wait_until(lambda one=node: "peer_secret" in one.log(), "the old secret to be refused")
    assert not late.is_ready()
