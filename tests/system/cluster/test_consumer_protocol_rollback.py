"""After a rollback, e69becd keeps the offsets of a KIP-848 group."""

from support import Broker, page, wait_until
from support.consumer_group import Member, converge, describe
from support.kafka import Connection
from support.old_releases import old_binary

GROUP_ID_NOT_FOUND = 69


def committed(kafka):
    def attempt():
        response = kafka.ask("OffsetFetch", 7, group_id="billing", topics=None)
        return not response.error_code and response

    return wait_until(attempt, "the offsets").topics[0].partitions[0].committed_offset


def test_an_older_release_keeps_the_offsets_and_its_classic_group_wins(tmp_path):
    broker = Broker(tmp_path)
    with broker, Connection(broker.bootstrap) as kafka:
        broker.cli("topic", "create", "meters", "--partitions", "4")
        page.commit(broker.bootstrap, "billing", "meters", 5)
        converge(4, Member(kafka, "billing", topics=["meters"]))
        broker.stop()
    broker.program = old_binary("e69becd")
    with broker, Connection(broker.bootstrap) as kafka:
        assert committed(kafka) == 5
        broker.cli("produce", "meters", "--partition", "1", stdin="x\n")
        broker.cli("consume", "meters", "--group", "billing", "--num", "1")
        broker.stop()
    broker.program = None
    with broker, Connection(broker.bootstrap) as kafka:
        committed(kafka)
        assert describe(kafka, "billing").code == GROUP_ID_NOT_FOUND
        assert kafka.ask("DescribeGroups", 5, groups=["billing"]).groups[0].group_state == "Empty"
