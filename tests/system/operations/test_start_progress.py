"""A start extends the service manager's timeout only while it makes progress."""

import time

from support import Broker
from support.service_manager import ServiceManager


def test_a_start_whose_disk_hangs_stops_extending_its_timeout(tmp_path, fault_disk):
    disk = fault_disk()
    broker = Broker(tmp_path, {"data.dir": str(disk.mount / "data")})
    disk.tell("hold write once ring-0000")
    with ServiceManager() as manager:
        broker.spawn(variables=manager.variables)
        try:
            stalled = manager.wait_for("STATUS=Stalled")
            time.sleep(2)
            assert manager.lines[stalled + 1 :] == []
            disk.tell("release")
            manager.wait_for("READY=1", stalled)
        finally:
            disk.tell("release")
            broker.kill()


def test_a_start_on_a_slow_disk_keeps_extending_its_timeout(tmp_path, fault_disk):
    disk = fault_disk()
    broker = Broker(tmp_path, {"data.dir": str(disk.mount / "data")})
    disk.tell("slow 500000 0 100000000")
    with ServiceManager() as manager:
        broker.spawn(variables=manager.variables)
        try:
            ready = manager.wait_for("READY=1")
        finally:
            disk.tell("slow 0 0 0")
            broker.kill()
    assert sum(line.startswith("EXTEND_TIMEOUT_USEC=") for line in manager.lines[:ready]) >= 3
