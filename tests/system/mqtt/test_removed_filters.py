"""A bridge loses a `forward` filter, and still reads the Kafka topic of its messages."""

import pytest

from support import Broker, wait_until
from support.forwarding import LimitedBroker, bridge_table, wait_for_counts
from support.losses import entries
from support.producers import publish
from support.site_settings import reload, reloadable

FILTERS = ["plant/#", "yard/#"]


@pytest.mark.parametrize("ending", ["restored", "forgotten"])
def test_the_backlog_of_a_mistyped_filter_is_held(tmp_path, ending):
    settings = {"log.retention.ms": 100, "log.retention.check.interval.ms": 100}
    with LimitedBroker() as cloud:
        gateway = reloadable(Broker(tmp_path, settings, bridge_table(cloud.port, forward=FILTERS)))

        def forward(filters):
            gateway.tables = bridge_table(cloud.port, forward=filters)
            assert reload(gateway) is None

        def is_warning():
            return "sluice mqtt forget cloud.removed" in " ".join(gateway.status_text().split())

        with gateway:
            publish(gateway.mqtt_port, [("yard/a", b"0")])
            wait_until(cloud.first_copies, "the first message")
            wait_for_counts(gateway, lag_records=0)
            gateway.stop()
            cloud.is_up = False
            gateway.start()
            publish(gateway.mqtt_port, [("yard/a", b"1"), ("plant/a", b"2")])
            forward(["plant/#", "yrad/#"])
            wait_until(is_warning, "the warning")
            gateway.stop()
            cloud.is_up = True
            gateway.start()
            wait_until(lambda: cloud.first_copies() == [b"0", b"2"], "the other filter")
            wait_until(is_warning, "the warning after a restart")
            if ending == "restored":
                forward(FILTERS)
                wait_until(lambda: b"1" in cloud.first_copies(), "the backlog")
                assert entries(gateway) == set()
            else:
                gateway.cli("mqtt", "forget", "cloud.removed")
                assert {one[4:6] for one in entries(gateway)} == {("cloud.removed", "forgotten")}
            wait_until(lambda: not is_warning(), "the end of the warning")
