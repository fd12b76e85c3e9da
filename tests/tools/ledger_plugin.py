"""The pytest plugin of the long suite: lists, selects and records cases.

The variable TEST_ORDER names a JSON file from `long_suite.py`. With the key `listing`, the plugin
writes the cases to that file. Otherwise it runs `cases`, and appends their results to `ledger`.
"""

import faulthandler
import json
import os
import re
import threading
from collections import defaultdict
from pathlib import Path

import pytest

from tools.ledger import Outcome, Result, append

# Time for the teardown after pytest-timeout has failed a case.
GRACE_SECONDS = 120


def pytest_configure(config):
    order = json.loads(Path(os.environ["TEST_ORDER"]).read_text())
    config.pluginmanager.register(Recorder(order, hasattr(config, "workerinput")))


def end_worker():
    faulthandler.dump_traceback()
    os._exit(1)


class Recorder:
    def __init__(self, order, is_worker):
        self.order, self.is_worker = order, is_worker
        self.phases = defaultdict(list)

    def pytest_collection_modifyitems(self, items):
        if "listing" in self.order:
            timed = {item.nodeid: bool(item.get_closest_marker("timed")) for item in items}
            Path(self.order["listing"]).write_text(json.dumps(timed))
        else:
            chosen = set(self.order["cases"])
            items[:] = [item for item in items if item.nodeid in chosen]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        """pytest-timeout cannot interrupt C code. xdist fails the case of a worker that exits."""
        mark = item.get_closest_marker("timeout")
        seconds = (mark and mark.args[0]) or item.config.getoption("timeout")
        watchdog = threading.Timer(seconds + GRACE_SECONDS, end_worker)
        watchdog.daemon = True
        watchdog.start()
        try:
            return (yield)
        finally:
            watchdog.cancel()

    def pytest_runtest_logreport(self, report):
        if self.is_worker:
            return
        self.phases[report.nodeid].append(report)
        # The last phase is `teardown`, or `???` for a worker that has exited.
        if report.when not in ("setup", "call"):
            self.record(report.nodeid, self.phases.pop(report.nodeid))

    def record(self, case, phases):
        outcome, reason = Outcome.PASSED, ""
        if failed := [phase for phase in phases if phase.failed]:
            name = re.sub(r"[^\w.-]+", "_", case)[-200:]
            log = Path(self.order["logs"], f"{name}.log")
            sections = [f"{title}\n{text}" for title, text in phases[-1].sections]
            log.write_text("\n".join([*(phase.longreprtext for phase in failed), *sections]))
            outcome, reason = Outcome.FAILED, f"see {log}"
        elif skipped := [phase for phase in phases if phase.skipped]:
            details = skipped[0].longrepr
            reason = details[2] if isinstance(details, tuple) else "expected to fail"
            outcome = Outcome.SKIPPED
        seconds = round(sum(phase.duration for phase in phases), 2)
        result = Result(case, outcome, seconds, reason, self.order["seed"], self.order["binary"])
        append(Path(self.order["ledger"]), result)
