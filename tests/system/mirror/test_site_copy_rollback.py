"""Release 0.8.0 does not update the copy at the centre, so a new card must not restore that."""

import os
import shutil

import pytest

from support import wait_until
from support.bundled_site import BundledSite, admit, password_flags
from support.old_releases import old_binary
from support.orders import Operator
from support.producers import deliver
from support.secure import Site, table
from support.site_settings import apply, export
from support.transforms import read

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")

SITE = "plant-7"
MARKERS = f"{SITE}.__sluice_rollback"
CURRENT = "the centre has the settings and users for a new card"
REDACTION = {"name": "private", "builtin": "redact", "on": "ingest", "input.topic": "badges"}


@pytest.fixture
def site(tmp_path):
    """Its login has the rights of the guide, so it may not read the status records."""
    with Site(tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)
        admit(centre, SITE, "password", SITE)
        flags = ("--centre", centre.address("sasl"), "--centre-ca", centre.authority)
        login = ("--centre-username", SITE, *password_flags(operator, "password"))
        with BundledSite(operator, SITE, *flags, *login, takes_orders=False) as site:
            for name in ("kept", "revoked"):
                site.gateways[0].cli("user", "create", name, stdin="secret\n")
            yield site


def wait_for_status(gateway, text):
    wait_until(lambda: text in gateway.status_text(), f"the status to say: {text}")


def revoke_in_last_release(site, name):
    [gateway], centre = site.gateways, site.operator.centre
    wait_for_status(gateway, CURRENT)
    site.forwards()
    marker_count = len(read(centre, MARKERS))
    gateway.stop()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SLUICE", str(old_binary()))
        gateway.start()
        gateway.cli("user", "delete", name)
        site.forwards()
        wait_until(lambda: len(read(centre, MARKERS)) > marker_count, "the marker")
        wait_for_status(gateway, "All is well")
        gateway.stop()


def start_new_card(gateway):
    shutil.rmtree(gateway.data_dir)
    gateway.start()


def test_a_login_that_was_revoked_after_a_rollback_does_not_return(site):
    [gateway] = site.gateways
    revoke_in_last_release(site, "revoked")
    start_new_card(gateway)
    site.forwards()
    assert not gateway.admits("revoked", "secret")
    wait_for_status(gateway, "was not restored")

    gateway.cli("user", "create", "later", stdin="secret\n")
    wait_for_status(gateway, CURRENT)
    gateway.kill()
    start_new_card(gateway)
    wait_for_status(gateway, CURRENT)
    assert gateway.admits("later", "secret") and not gateway.admits("revoked", "secret")


def test_the_redaction_of_an_outdated_copy_holds_the_records(site):
    [gateway] = site.gateways
    settings = export(gateway) + table("transform", REDACTION | {"var.FIELDS": "ssn"})
    apply(gateway, settings)
    deliver(gateway, "badges", ['{"ssn":"secret"}'])
    revoke_in_last_release(site, "revoked")
    start_new_card(gateway)
    wait_for_status(gateway, "because this site had a redaction: the site has run release 0.8.0")
    apply(gateway, settings)
    site.forwards()
    assert not gateway.admits("revoked", "secret")


def test_a_new_card_restores_the_copy_of_each_later_upgrade(site):
    [gateway] = site.gateways
    gateway.cli("user", "create", "second", stdin="secret\n")
    for name in ("revoked", "second"):
        revoke_in_last_release(site, name)
        gateway.start()
        wait_for_status(gateway, CURRENT)
        site.forwards()
        wait_for_status(gateway, "All is well")
    gateway.kill()
    start_new_card(gateway)
    wait_for_status(gateway, CURRENT)
    assert [name for name in ("kept", "revoked", "second") if gateway.admits(name, "secret")] == [
        "kept"
    ]

    # This card has only restored the copy, and has written none.
    revoke_in_last_release(site, "kept")
    start_new_card(gateway)
    site.forwards()
    assert not gateway.admits("kept", "secret")
