"""An owner follows the guides one after another, and each change keeps the earlier ones."""

import re
import shutil

from support.guide import blocks, guides
from support.guide_mosquitto import start_mosquitto
from support.guide_site import (
    change_by_orders,
    give_analyst_tools,
    give_bridge_files,
    move_to_a_card,
    publish,
    renew_by_orders,
)
from support.guide_start import ALLOW, CREATE_USER, INIT, JOIN, PUBLISH, with_given_login
from support.machine import Machine

# These guides set up other machines than this site's, and have tests of their own.
LEFT_OUT = {
    "replace-a-card",
    "run-in-a-container",
    "from-an-mqtt-connector",
    "run-a-centre",
    "send-summaries",
}


def begin_with_mosquitto(gateway, centre):
    """Mosquitto gets a certificate of the site's authority, so that `ca.pem` suits every guide."""
    gateway.step(with_given_login(INIT))
    gateway.run("""
        mkdir tls; cp plant-7/ca.{pem,key} tls
        sluice tls init tls --host gw1 --host 10.0.7.1
    """)
    start_mosquitto(gateway, centre)
    gateway.run("mosquitto_pub -u scada -P PASSWORD -q 1 -r -t public/shift -m 1")
    gateway.follow("from-mosquitto")
    gateway.step(JOIN)
    # The user has come from Mosquitto.
    gateway.step(CREATE_USER.replaced({"USER    STATUS\nboiler  created": "...\nboiler  replaced"}))
    gateway.step(ALLOW)
    gateway.step(PUBLISH)


def connect_things(site, centre):
    site.follow("add-a-sensor")
    site.follow("connect-a-microcontroller")
    site.follow("modbus-and-opc-ua")
    site.follow("connect-a-local-program")
    site.follow("give-technicians-the-page")
    give_bridge_files(site, centre)
    site.follow("forward-to-mqtt")
    site.follow("change-a-site")
    site.follow("send-commands")
    site.follow("current-values")
    site.follow("keep-a-field-from-the-centre")
    site.follow("metered-link")


def operate(site, centre):
    centre.follow("watch-a-fleet")
    give_analyst_tools(centre)
    centre.follow("read-at-the-centre")
    site.follow("quiet-sensors")
    site.follow("export-csv")
    for heading in (
        "Ask the gateway",
        "Has the gateway stored it?",
        "Has it left the gateway?",
        "Does the centre have it?",
        "Is it lost?",
    ):
        site.follow("data-does-not-arrive", heading, replace={"-10m": "-2h"})
    change_by_orders(site, centre)
    renew_by_orders(site, centre, with_password=False)


def maintain(site):
    site.follow("back-up")
    move_to_a_card(site)
    site.provide("apt", "systemctl restart sluice")
    site.follow("upgrade")
    site.follow("renew-a-site", "A sensor's password")
    site.run("echo PASSWORD > new.password")
    make_bundles = blocks(guides()["renew-a-site"], "sh", "The password at the centre")[0]
    # The password stays the same here, so its file is not written again.
    site.step(make_bundles.replaced({"created  plant-7/centre.password\n": ""}))
    site.follow("renew-a-site", "Install the bundles")
    # That guide asks for the topics of commands and their ACLs at the new centre.
    create_topics = blocks("docs/guides/send-commands.md", "sh")[0].text
    site.run(create_topics.replace("centre.toml", "new-centre.toml"))
    site.follow("move-to-a-new-centre", "Move the site")
    site.follow("move-to-a-new-centre", "Send the history")


def add_a_gateway(site, added):
    """The owner copies the files that the bridges need, as the guide says."""
    init, join = blocks("docs/features/cluster/several-gateways.md", "sh", "Add one")
    site.step(init)
    site.run("sluice site join plant-7/gw1.tar")
    (added.home / "plant-7").symlink_to(site.home / "plant-7")
    for name in ("site-files", "conf.d/disk.toml", "conf.d/office.toml", "office.password"):
        site.run(f"tar -C / -rf own.tar etc/sluice/{name}")
    shutil.copy(site.home / "own.tar", added.home)
    added.run("tar -C / -xf own.tar")
    added.step(join)


def test_all_guides_on_one_site(new_gateway, centre, new_centre, monkeypatch):
    # The fixture `centre` has followed the first guide, and `add_a_gateway` runs the second.
    followed, follow = {"prepare-the-centre", "several-gateways"}, Machine.follow

    def recording(machine, guide, *arguments, **options):
        followed.add(guide)
        return follow(machine, guide, *arguments, **options)

    monkeypatch.setattr(Machine, "follow", recording)
    site = new_gateway("gw1")
    begin_with_mosquitto(site, centre)
    connect_things(site, centre)
    operate(site, centre)
    maintain(site)
    added = new_gateway("gw4")
    add_a_gateway(site, added)
    assert followed | LEFT_OUT == set(guides())

    settings = added.run("sluice site export")
    for kept in ("temperatures", "cmd/{key}", "downsample", "redact", "deadband", "gzip", "400M"):
        assert kept in settings
    publish(added, "80")
    site.run("""
        mosquitto_pub -p 1884 -u pump -P PASSWORD -q 1 -t plant/pump/last \
          -m '{"bar":9,"operator":"Ada"}'
    """)
    read = "sluice consume {} -e -f '%k %v\\n'".format
    new_centre.wait_for(read("plant-7.temperatures"), "boiler 80\n")
    new_centre.wait_for(read("plant-7.mqtt"), re.escape('last {"bar":9,"operator":null}'))
    new_centre.wait_for(read("plant-7.now"), "plant/pump/last")
    assert "Ada" not in new_centre.run(f"{read('plant-7.mqtt')}; {read('plant-7.now')}")
    centre.wait_for(read("mqtt"), "site-7/plant/boiler/temperature 80\n")
