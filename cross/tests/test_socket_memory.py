"""The loads of `test_full_pool.py` under version 2 of cgroups, which kills for receive queues."""

import pytest
from artifacts import run
from disk_machine import BOARD as DISK_BOARD
from machine import PATIENCE_SECONDS, Machine

from support import binary, bursts, mqtt_client, pool

# `MemoryMax=130M` in systemd/sluice.service.
LIMIT_BYTES = 130 << 20
SETTINGS = 'memory = "130M"\nshards = 1\n'
# Before Linux 6.2, some capped senders stall and must reconnect, as the manual says.
BOARD = DISK_BOARD._replace(kernel="linux-image-6.12-amd64")


class X86Machine(Machine):
    """Runs the binary under test, which must be static."""

    cpus = 1

    def _install_broker(self, tree):
        run("strip", "-o", tree / "bin/sluice", binary())


@pytest.mark.parametrize(
    ("device_count", "count", "size"), [(1_000, 20, 8_000), (5_000, 1, 12_000)]
)
def test_backlogs_fit_a_cgroup_that_counts_sockets(tmp_path, device_count, count, size):
    with pool.many_files(), X86Machine(tmp_path, BOARD, 512, LIMIT_BYTES, SETTINGS) as machine:
        machine.boot()
        devices = [
            mqtt_client.Client(
                machine.mqtt_port, f"device-{number}", timeout=PATIENCE_SECONDS, keep_alive=0
            )
            for number in range(device_count)
        ]
        bursts.send_readings(devices, count, size)
        status = machine.status()
        print(status)
        assert (status["memory_max"], status["oom_kills"]) == (LIMIT_BYTES, 0), machine.console()
        pool.close_all(devices)
