"""Nodes find each other, and their own addresses, whatever the name server does."""

import pytest

from support.kafka import Record, batch
from support.named_cluster import NAMES, SUBNET, NamedCluster
from support.two_gateways import wait_for_health

FAULTS = {
    "no answer": ({}, False),
    "a silent server": ({}, True),
    "an unused address": (dict.fromkeys(NAMES, f"{SUBNET}.99"), False),
    "loopback": (dict.fromkeys(NAMES, "127.0.1.1"), False),
    "other members": ({"gw1": NAMES["gw2"], "gw2": NAMES["gw3"], "gw3": NAMES["gw1"]}, False),
}


@pytest.fixture
def site(make_cluster, own_name):
    site = make_cluster(own_name, kind=NamedCluster, namespaces=True)
    site.create_topic("t", configs={"min.insync.replicas": 3})
    assert_serves(site)
    return site


def assert_serves(site):
    for node in site.nodes:
        wait_for_health(node, healthy=True)
    site.produce("t", 0, batch([Record(None, b"reading", -1)]))


def restart(site, *nodes):
    for node in nodes or site.nodes:
        node.kill()
    site.start()
    assert_serves(site)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("own_name", ["advertise", "listen", "seeds"])
def test_a_site_boots_and_reconnects_with_any_fault_of_its_names(site):
    for fault, (names, hangs) in FAULTS.items():
        print(fault)
        site.set_names(names, hangs)
        restart(site, site.nodes[1])
        restart(site)
    assert not any("has a new RPC address" in node.log() for node in site.nodes)


@pytest.mark.parametrize("own_name", ["advertise", "seeds"])
def test_a_node_that_moves_is_found_without_names(site):
    first, second, third = site.nodes
    site.set_names({})
    site.move(third, f"{SUBNET}.13")
    site.wait_until_remembered(f"{SUBNET}.13", first, second)
    assert_serves(site)
    restart(site)


@pytest.mark.parametrize("own_name", ["advertise", "seeds"])
def test_nodes_that_all_move_are_found_by_name(site):
    names = {name: address + "0" for name, address in NAMES.items()}
    for node, address in zip(site.nodes, names.values(), strict=True):
        site.move(node, address)
    site.set_names(names)
    for node, address in zip(site.nodes, names.values(), strict=True):
        site.wait_until_remembered(address, *site.others(node))
    assert_serves(site)


@pytest.mark.parametrize("own_name", ["advertise"])
def test_a_corrupt_file_is_rebuilt_from_the_nodes_that_connect(site):
    first = site.nodes[0]
    for name in ("gw2", "gw3"):
        site.wait_until_remembered(name, first)
    file = first.data_dir / "sluice.addresses"
    intact = file.read_text()
    file.write_text(intact.replace(NAMES["gw2"], f"{SUBNET}.6"))
    site.set_names({})
    restart(site)
    assert "ignoring sluice.addresses" in first.log()
    site.wait_until_remembered(intact, first)


@pytest.mark.parametrize("own_name", ["advertise"])
def test_a_wiped_node_joins_without_names(site):
    site.set_names({})
    site.wipe(site.nodes[2])
    site.start()
    assert_serves(site)


def test_a_single_node_listens_where_its_name_last_resolved(make_cluster):
    site = make_cluster("seeds", kind=NamedCluster, namespaces=True, start=False)
    node = site.nodes[0]
    node.seeds, node.settings["kafka.listen"] = [], f"gw1:{node.kafka_port}"
    site.set_names({"gw1": node.host})
    node.start()
    site.wait_until_remembered("gw1", node)
    for names, hangs in FAULTS.values():
        node.kill()
        site.set_names(names, hangs)
        node.start()
    assert node.log().count("the name does not resolve to this machine") == len(FAULTS)
