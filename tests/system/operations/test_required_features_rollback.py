"""Release 0.4.0 refuses a directory exactly while its marker names a required feature."""

from support import Broker, stored
from support.old_releases import old_binary
from support.rebuilds import last_line, set_features
from support.stored_cluster import HERE, unpack


def test_it_refuses_a_name_and_accepts_its_own_features_after_an_upgrade(tmp_path):
    old = old_binary("a9a7af3b")
    unpack(HERE / "rollback-guard.tar.xz", tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        gateway.stop()
        set_features(gateway, "held-topics")
        gateway.program = old
        assert gateway.try_start() == 2
        assert "has format 1+held-topics" in last_line(gateway)
        for program in (None, old):
            gateway.program = program
            gateway.start()
            gateway.stop()
        assert (gateway.data_dir / "sluice.refused").exists()
