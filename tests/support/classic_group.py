"""Members of a consumer group that speak the classic protocol."""

from support.consumer_group import Member, converge

UNKNOWN_MEMBER_ID, UNSUPPORTED_VERSION = 25, 35


def join_classic(kafka, group, assignor="range"):
    fields = {"session_timeout_ms": 30_000, "rebalance_timeout_ms": 30_000, "member_id": ""}
    protocols = [{"name": assignor, "metadata": bytes(6) + b"\xff" * 4}]
    return kafka.ask(
        "JoinGroup", 3, group_id=group, protocol_type="consumer", protocols=protocols, **fields
    )


def start_group(broker, kafka, name="billing"):
    broker.cli("topic", "create", name, "--partitions", "4")
    kafka.ask("FindCoordinator", 2, key=name, key_type=0)
    members = [Member(kafka, name, topics=[name]), Member(kafka, name, regex="bill.*")]
    converge(4, *members)
    return members
