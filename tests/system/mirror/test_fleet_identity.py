"""Gateways that share a name, and images that have been used."""

import shutil

import pytest

from support import Broker, run_sluice, wait_until
from support.orders import Operator

SITE = "plant-7"


def test_a_clone_shows_for_as_long_as_it_runs_and_a_restart_does_not(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)

        def has_twin():
            return any("two gateways" in (row["problem"] or "") for row in operator.status())

        def uptime():
            return max((row["uptime_seconds"] for row in operator.status()), default=0)

        with operator.gateway(SITE) as gateway:
            wait_until(lambda: uptime() > 8, "some status records")
            gateway.stop()
            clone = Broker(tmp_path / "clone", operator.node_settings(), gateway.tables)
            shutil.copytree(gateway.data_dir, clone.data_dir)
            gateway.start()
            wait_until(lambda: uptime() < 8, "a record of the new process")
            assert not has_twin()
            with clone:
                wait_until(has_twin, "the clone to show")
                assert [row["state"] for row in operator.status()] == ["warning"]
            wait_until(lambda: not has_twin(), "the end of the warning")


@pytest.mark.parametrize("end", ["stop", pytest.param("kill", marks=pytest.mark.default)])
def test_join_takes_the_records_of_a_used_image_only_if_it_is_told_to(tmp_path, end):
    root = tmp_path / "root"
    (root / "etc").mkdir(parents=True)
    with Broker(tmp_path / "bench") as bench:
        bench.cli("produce", "level", stdin="1\n")
        getattr(bench, end)()
    shutil.copytree(bench.data_dir, root / "var/lib/sluice")
    (root / "etc/sluice").mkdir()
    (root / "etc/sluice/sluice.toml").write_text('data.dir = "/var/lib/sluice"\n')
    for site, origin in [(SITE, "an earlier use"), ("plant-8", f"site {SITE}")]:
        run_sluice("site", "init", tmp_path / site, "--nodes=a", "--centre=127.0.0.1:9")
        join = ("site", "join", tmp_path / site / "a.tar", "--root", root, "--force")
        refused = run_sluice(*join, check=False)
        assert refused.returncode == 2 and f"has data from {origin}" in refused.stderr
        run_sluice(*join, "--keep-records")
        # A later bundle of the same site needs no flag.
        run_sluice(*join)
