"""The flushes of a transaction with an offset (docs/internals/kafka.md#transactions)."""

import statistics

from support import Broker, wait_until
from support.transactions import Transactor


def test_a_client_waits_for_three_flushes_and_the_markers_take_a_fourth(tmp_path):
    # Each commit waits, so that the count can be read before the next one.
    settings = {"shards": 1, "storage.commit.interval.ms": 200}
    with Broker(tmp_path, settings) as broker, Transactor(broker.bootstrap, "billing") as client:

        def commit_count():
            return broker.metrics().total("sluice_storage_journal_commits_total")

        broker.cli("topic", "create", "invoices")
        awaited_counts = []
        total_counts = []
        for offset in range(7):
            before = commit_count()
            client.write("invoices", [str(offset)])
            assert client.send_offset("billing", "invoices", offset) == 0
            client.commit()
            awaited_counts.append(commit_count() - before)
            wait_until(lambda: not client.has_open_transaction("invoices"), "the marker")
            total_counts.append(commit_count() - before)
    # The first transaction costs more, and the broker adds a commit of its own now and then.
    assert statistics.median(awaited_counts) == 3, awaited_counts
    assert statistics.median(total_counts) == 4, total_counts
