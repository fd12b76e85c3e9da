"""A new node that the others cannot reach says what it waits for."""

import socket

from support import Broker, free_port, wait_until
from support.service_manager import ServiceManager


def test_it_names_its_address_also_after_a_restart_and_starts_once_it_is_reached(tmp_path):
    seed = f"127.0.0.1:{free_port()}"
    port = free_port()
    advertised = f"127.0.0.1:{port}"
    listen = f"127.0.0.1:{free_port()}"
    new = Broker(
        tmp_path / "new", {"cluster.seeds": seed, "rpc.listen": listen, "rpc.advertise": advertised}
    )
    with Broker(tmp_path / "first", {"cluster.seeds": seed, "rpc.listen": seed}):
        try:
            for _ in range(2):
                with socket.create_server(("127.0.0.1", port)), ServiceManager() as manager:
                    new.spawn(variables=manager.variables)
                    ready = manager.wait_for("READY=1")
                    manager.wait_for("STATUS=Waiting for other nodes", ready)
                    assert manager.wait_for("STATUS=Waiting for other nodes") < ready
                    manager.wait_for("WATCHDOG=1", ready)
                    wait_until(lambda: advertised in new.status_text(), "the address in the status")
                    assert new.admin("GET", "/readyz")[0] == 503
                    new.stop()
            new.settings["rpc.listen"] = advertised
            new.start()
            wait_until(lambda: new.admin("GET", "/readyz")[0] == 200, "the node to be ready")
        finally:
            new.__exit__()
