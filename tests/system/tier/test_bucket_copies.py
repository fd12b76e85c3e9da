"""A copy of the owner under the same name, and a name that release 0.2.0 has ignored."""

import pytest

from support import Broker, tiered, wait_until
from support.old_releases import RELEASE_0_2_0, old_binary
from support.takeover import HOURLY, fenced, follow_advice, site_of, snapshot, upload


def test_a_clone_of_a_running_broker_is_fenced_and_deletes_nothing(tmp_path, broker, bucket):
    tiered.create(broker, "t")
    upload(broker, range(400))
    with snapshot(broker, tmp_path / "copy", bucket.settings) as copy:
        copy.cli("topic", "delete", "t")
        tiered.wait_for_status(copy, "another broker has claimed")
        upload(broker, range(400, 800))
        tiered.assert_whole(broker, "t", 800)
        wait_until(lambda: not site_of(bucket, "challenge"), "the deletion of the challenge")


@pytest.mark.parametrize("is_attended", [True, False])
def test_a_moved_directory_takes_over(tmp_path, broker, bucket, is_attended):
    tiered.create(broker, "t")
    upload(broker, range(400))
    copy = snapshot(broker, tmp_path / "copy", bucket.settings | (HOURLY if is_attended else {}))
    broker.kill()
    with copy:
        if is_attended:
            follow_advice(copy)
        tiered.fill(copy, "t", range(400, 800))
        wait_until(lambda: tiered.offset(copy, "t", tiered.EARLIEST_LOCAL) > 400, "the eviction")
        tiered.assert_whole(copy, "t", 800)


def test_an_upgrade_keeps_the_site_although_its_name_was_changed(tmp_path, bucket, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("SLUICE", str(old_binary(RELEASE_0_2_0)))
        with Broker(tmp_path, bucket.settings) as old:
            tiered.create(old, "t")
            upload(old, range(400))
    with Broker(tmp_path, bucket.settings | {"tier.site": "ignored"}) as new:
        upload(new, range(400, 800))
        assert not site_of(bucket, "ignored")
    with Broker(tmp_path, bucket.settings | {"tier.site": "third"}) as new:
        assert "is named third now" in fenced(new)
