"""The broker of the fault tests: the product's defaults, changed only by flags."""

import os
import pathlib

from support import Broker

# The usual deadline of a wait. Some cases of the long suite tell two timeouts of the broker apart by it.
WAIT_SECONDS = 30 if os.environ.get("TEST_SUITE") == "long" else 120
# An environment in which the broker's long timeouts take a fifth of their time.
TIMEOUT_DIVISOR = 5
SHORT_TIMEOUTS = {"SLUICE_TEST_TIMEOUT_DIVISOR": str(TIMEOUT_DIVISOR)}


def use_flags(broker, data, log_file, flags=()):
    """Leaves a broker only its addresses, its data directory and `flags`."""
    broker.data_dir, broker.log_file = pathlib.Path(data), log_file
    broker.has_config_file, broker.flags = False, list(flags)
    broker.settings = {
        "data.dir": data,
        "kafka.listen": broker.bootstrap,
        "admin.listen": f"127.0.0.1:{broker.admin_port}",
        "mqtt.listen": f"127.0.0.1:{broker.mqtt_port}",
    }
    broker.start_seconds, broker.stop_seconds = WAIT_SECONDS, WAIT_SECONDS / 2
    return broker


def broker_with_flags(data, log_file, flags=()):
    """A broker that is not started yet."""
    return use_flags(Broker(log_file.parent), data, log_file, flags)
