"""`sluice cluster health --wait` between the steps of a rolling change."""

from support import wait_until


def test_the_wait_ends_while_settings_differ_but_not_while_a_node_is_down(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("t")
    first, second, _ = cluster.nodes

    def health(node, *flags):
        return node.cli("cluster", "health", *flags, check=False)

    first.stop()
    wait_until(lambda: "down: node 1" in health(second).stdout, "the node to be missed")
    for node, cause in [(second, "down: node 1"), (first, first.admin_address)]:
        result = health(node, "--wait", "1s")
        assert result.returncode == 1 and cause in result.stderr.splitlines()[-1]
    first.settings["mqtt.rules"] = "door/# -> doors"
    first.spawn()
    assert health(first, "--wait").returncode == 0
    wait_until(lambda: "settings differ" in health(second).stdout, "the difference")
    assert [health(second).returncode, health(second, "--wait").returncode] == [1, 0]
