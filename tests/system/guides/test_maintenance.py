"""The guides that change hardware, software or secrets keep every reading."""

import re
import shutil

import pytest

from support.command import binary
from support.guide import blocks
from support.guide_site import (
    arrives,
    change_by_orders,
    move_to_a_card,
    publish,
    renew_by_orders,
)
from support.old_releases import old_binary

THREE = ("gw1", "gw2", "gw3")
RENEWAL_GUIDE = "docs/features/credentials/renew-a-site.md"
SERVED_KEY = "openssl s_client -connect gw1:8883 < /dev/null | openssl x509 -pubkey -noout"


def on_each(gateways, guide, heading):
    for one in gateways:
        one.follow(guide, heading, replace={"gw1": one.name})


def test_a_backup_is_restored_on_another_machine(site, centre, new_gateway):
    arrives(centre, "21.5")
    site.follow("back-up", "Back up")
    publish(site, "22")
    arrives(centre, "21.5", "22")
    site.close()
    spare = new_gateway("gw1")
    spare.run("systemctl start sluice")
    shutil.copy(site.home / "gw1-backup.tar.gz", spare.home)
    spare.follow("back-up", "Restore")
    publish(spare, "23")
    arrives(spare, "21.5", "23", topic="mqtt")
    arrives(centre, "21.5", "22", "23")


@pytest.mark.parametrize("was_renewed", [False, True])
def test_the_only_gateway_is_stolen(site, centre, new_gateway, was_renewed):
    """The replacement has the sensors' users of the backup, and none of its secrets."""
    arrives(centre, "21.5")
    if was_renewed:
        change_by_orders(site, centre)
        renew_by_orders(site, centre, with_password=True)
    else:
        (centre.home / "plant-7").symlink_to(site.home / "plant-7")
    site.follow("back-up", "Back up")
    site.run("sluice doctor --ready --wait 1m")
    stolen_key = site.run(SERVED_KEY)
    site.close()

    [replace_secrets] = blocks(RENEWAL_GUIDE, "sh", "If a gateway is stolen")
    steps = centre.step(replace_secrets.replaced({"gw2": "gw1"}))
    assert steps.index("restore the backup") < steps.index("site join gw1.tar")
    centre.follow("renew-a-site", "Delete the old user")
    spare = new_gateway("gw1")
    spare.run("systemctl start sluice")
    shutil.copy(site.home / "gw1-backup.tar.gz", spare.home)
    (spare.home / "plant-7").symlink_to(site.home / "plant-7")
    spare.follow("back-up", "Restore")
    spare.follow("renew-a-site", "Replace the stolen gateway")

    assert spare.run(SERVED_KEY) != stolen_key
    publish(spare, "23")
    arrives(centre, "21.5", "23")


def test_the_data_moves_to_a_card(site, centre):
    move_to_a_card(site)
    assert re.search(r"sluice UUID=[-\w]{36} ", site.run("cat /etc/crypttab"))
    assert "/dev/loop" in site.run("findmnt /var/lib/sluice")
    publish(site, "22")
    arrives(site, "21.5", "22", topic="mqtt")
    arrives(centre, "21.5", "22")


def test_a_site_moves_to_a_new_centre_and_back(site, centre, new_centre):
    arrives(centre, "21.5")
    site.follow("move-to-a-new-centre", "Move the site")
    publish(site, "22")
    arrives(new_centre, "22")
    site.follow("move-to-a-new-centre", "Send the history")
    arrives(new_centre, "22", "21.5")
    site.follow("move-to-a-new-centre", "Undo it")
    publish(site, "23")
    arrives(centre, "21.5", "22", "23")


def test_a_reading_takes_the_space_that_the_card_guide_says(site):
    site.run("""
        for number in $(seq 20); do
          mosquitto_pub -h gw1 -p 8883 --cafile plant-7/ca.pem -u boiler -P PASSWORD \
            -i sensor-17 -q 1 -t plant/boiler/temperature -m "$(printf %0100d $number)"
        done
        systemctl stop sluice
    """)
    [segment] = site.path("/var/lib/sluice/logs").glob("mqtt-0*/*.log")
    assert 250 <= len(segment.read_bytes().rstrip(b"\0")) / 21 <= 300


@pytest.mark.parametrize("names", [THREE[:1], THREE], ids=["one", "three"])
def test_an_upgrade_and_the_way_back(make_site, centre, monkeypatch, names):
    """`apt` only replaces the binary here. cross/tests upgrades the real packages."""
    new, old = binary(), old_binary()
    monkeypatch.setenv("SLUICE", str(old))
    gateways, values = make_site(*names), ["21.5"]
    if len(gateways) > 1:
        gateways[0].run("echo 'cluster.protocol.version = 3' > /etc/sluice/conf.d/upgrade.toml")
    for heading, program in [("Install the new package", new), ("Undo it", old)]:
        for one in gateways:
            replace = f"mount --bind -o ro {program} /run/bin/sluice"
            one.provide("apt", f"{replace} && systemctl restart sluice")
            one.follow("upgrade", heading)
            version = one.run("sluice version").split()[1]
            assert version in blocks("docs/guides/upgrade.md", "sh", heading)[0].text
            one.wait_for("sluice cluster health", "HEALTHY +true")
            values.append(str(len(values)))
            publish(one, values[-1])
            arrives(centre, *values)


def test_gateways_are_replaced_added_and_removed(make_site, new_gateway, centre):
    gw1, dead, gw3 = make_site(*THREE)
    dead.close()
    gw2, gw4 = new_gateway("gw2"), new_gateway("gw4")
    for one in (gw2, gw4):
        (one.home / "plant-7").symlink_to(gw1.home / "plant-7")
        one.run("systemctl start sluice")
    gw2.follow("several-gateways", "Replace one")
    publish(gw2, "22")
    gw4.follow("several-gateways", "Add one")
    gw1.follow("several-gateways", "Remove one")
    gw3.close()
    on_each([gw1, gw2, gw4], "renew-a-site", "Install the bundles")
    assert re.findall(r"(gw\d):33145", gw1.run("sluice cluster members")) == ["gw1", "gw2", "gw4"]
    publish(gw4, "23")
    arrives(centre, "21.5", "22", "23")


def test_passwords_and_certificates_are_rotated(site, centre):
    site.follow("renew-a-site", "A sensor's password", answer="SECOND")
    with pytest.raises(AssertionError, match="bad user name or password"):
        publish(site, "0")
    centre.run("sluice user create plant-7", answer="THIRD")
    publish(site, "22", "SECOND")
    # Applied settings replace those of the bundle, but name its password file.
    site.follow("change-a-site", "Edit and apply")
    site.run("echo THIRD > new.password")
    make_bundles, _ = blocks(RENEWAL_GUIDE, "sh", "The password at the centre")
    site.step(make_bundles)
    site.follow("renew-a-site", "Install the bundles")
    arrives(centre, "21.5", "22")

    files = [site.path(f"/etc/sluice/site/{name}.pem") for name in ("ca", "gateway")]
    authority, certificate = (file.read_text() for file in files)
    site.follow("renew-a-site", "The gateways' certificates")
    site.follow("renew-a-site", "Install the bundles")
    assert files[0].read_text() == authority and files[1].read_text() != certificate
    publish(site, "23", "SECOND")


def test_the_user_the_address_and_the_daily_key_are_renewed(site, centre):
    change_by_orders(site, centre)
    (centre.home / "plant-7").symlink_to(site.home / "plant-7")
    for heading in ("The user at the centre", "The address or the proxy", "The daily key"):
        for block in blocks(RENEWAL_GUIDE, "sh", heading):
            centre.step(block)
            assert "gw1: proven" in centre.follow("renew-a-site", "Send the bundles")
    centre.follow("renew-a-site", "Delete the old user")
    publish(site, "22")
    arrives(centre, "21.5", "22")
    centre.follow("fleet", "Ask a site")


def test_the_cluster_secret_changes_while_the_site_runs(make_site, centre):
    gateways = make_site(*THREE)
    show = "cat /etc/sluice/site/cluster.secret"
    old = gateways[0].run(show)
    gateways[0].follow("renew-a-site", "The cluster secret")
    for heading in (
        "1. Accept the new secret",
        "2. Use it, and accept the old one",
        "3. Refuse the old one",
    ):
        on_each(gateways, "renew-a-site", heading)
        publish(gateways[0], heading[0])
    arrives(centre, "21.5", "1", "2", "3")
    assert all(one.run(show) != old for one in gateways)
