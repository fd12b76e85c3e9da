"""What the Python tests share: a broker process, the command line, waiting and metrics.

`tests/` must be on the import path (`pythonpath` in pytest.ini). `support.kafka` sends single
Kafka requests; it also needs `tests/clients/python` there and is imported separately, as are
`support.cluster` (several nodes) and `support.history_workload` (clients whose history is checked).
"""

from .broker import Broker
from .broker_process import free_port
from .command import binary, environment, run_sluice
from .metrics import Metrics
from .waiting import PATIENCE_SECONDS, wait_until

__all__ = [
    "PATIENCE_SECONDS",
    "Broker",
    "Metrics",
    "binary",
    "environment",
    "free_port",
    "run_sluice",
    "wait_until",
]
