"""The guides for one gateway do what they say."""

import re

import pytest

from support.guide import ROOT, blocks
from support.guide_site import arrives, change_by_orders, publish


@pytest.mark.default
def test_every_section_with_commands_is_named_by_a_test():
    """A test follows a whole guide, or else names each of its sections."""
    tests = [file.read_text() for file in (ROOT / "tests").glob("[a-z]*/*.py")]
    for page in (ROOT / "docs/guides").glob("*.md"):
        name = page.stem
        text = "".join(one for one in tests if f'"{name}"' in one or f"guides/{name}.md" in one)
        assert text, f"no test follows {name}"
        if f'follow("{name}")' not in text and f"guides/{name}.md" not in text:
            for block in blocks(f"docs/guides/{name}.md", "sh"):
                assert f'"{block.heading}"' in text, f"{name}: no test runs {block.heading}"


@pytest.mark.default
def test_a_site_is_set_up_changed_and_gets_a_command(site, centre):
    arrives(centre, "21.5")
    site.follow("change-a-site", "Edit and apply")
    publish(site, "22")
    arrives(centre, "22", topic="plant-7.temperatures")
    site.follow("change-a-site", "Undo it")
    publish(site, "23")
    arrives(centre, "21.5", "23")

    centre.follow("send-commands", "At the centre")
    site.follow("send-commands", "On a gateway")
    site.follow("send-commands", "Subscribe")
    centre.follow("send-commands", "Send")
    assert site.follow("send-commands", "Receive") == '{"id":17,"setpoint":65}\n'


def test_topics_and_other_keys_change(site):
    site.follow("change-a-site", "Change a topic")
    shown = site.follow("change-a-site", "Change any other key")
    assert re.search(r"storage\.bytes\.max +8G .*disk\.toml", shown)
    assert str(30 * 86_400_000) in site.run("sluice topic describe mqtt")


def test_a_sensor_is_added_read_and_locked_out(site, centre):
    assert 'plant/pump/pressure {"bar":2.4}\n' in site.follow("add-a-sensor", "Let it in")
    site.follow("add-a-sensor", "A sensor without TLS")
    arrives(centre, "21.5", '{"bar":2.4}', '{"bar":2.5}')
    site.follow("add-a-sensor", "Let an application read")
    login = "-b gw1:9093 --tls-ca plant-7/ca.pem --username historian"
    assert "21.5" in site.run(
        f"SLUICE_PASSWORD=PASSWORD sluice consume mqtt -g historian -n1 {login}"
    )
    site.follow("add-a-sensor", "Lock it out")
    refused = site.attempt("mosquitto_pub -p 1884 -u pump -P PASSWORD -t plant/pump/x -m 1")
    assert "bad user name or password" in refused.stderr


def test_a_collector_writes_lines(site, centre):
    assert "modbus,name=press-1: modbus," in site.follow("modbus-and-opc-ua")
    arrives(centre, "modbus,name=press-1 bar=2.4", topic="plant-7.machines")


def test_a_shared_topic_gets_old_and_new_records(site, centre):
    arrives(centre, "21.5")
    centre.follow("prepare-the-centre", "Where topics are scarce")
    site.follow("prepare-the-centre", "On the gateway")
    publish(site, "22")
    arrives(centre, "21.5", "22", topic="readings")


def test_a_gateway_without_a_bundle_gets_a_mirror(new_gateway, centre):
    gateway = new_gateway("gw1")
    gateway.run("systemctl start sluice; echo PASSWORD > centre.password")
    gateway.run("mosquitto_pub -q 1 -t plant/boiler/temperature -m 21.5")
    gateway.follow("prepare-the-centre", "A gateway that is already set up")
    arrives(centre, "21.5")


def test_a_bridge_forwards_and_replays(site, centre):
    centre.run("sluice acl create --user plant-7 --allow write --mqtt 'site-7/plant/#'")
    site.run("echo PASSWORD > cloud.password")
    assert "FORWARDING" in site.follow("forward-to-mqtt", "Add the bridge")
    arrives(centre, "21.5", topic="mqtt")
    site.wait_for("sluice status", r"bridge cloud.*lag 0")
    site.follow("forward-to-mqtt", "Send messages again")
    arrives(centre, "21.5", "21.5", topic="mqtt")


def test_a_metered_link_carries_only_changes(site, centre):
    arrives(centre, "21.5")
    printed = site.follow("metered-link")
    assert "MONTH-BYTES" in printed and "\n21.8\n22.4\n" in printed
    for value in ("30", "30.1", "31"):
        publish(site, value)
    arrives(centre, "21.5", "30", "31")
    arrives(site, "21.5", "30", "30.1", "31", topic="mqtt")


def test_the_fleet_lists_serves_and_forgets_a_gateway(site, centre):
    centre.wait_for("sluice consume sluice-fleet -e", "plant-7/1")
    assert re.search(r"plant-7 +1 ", centre.follow("watch-a-fleet", "List the gateways"))
    centre.follow("watch-a-fleet", "Get alerts")
    centre.wait_for("curl -s 127.0.0.1:9645/metrics", 'site="plant-7"')
    site.close()
    centre.follow("watch-a-fleet", "Remove a retired gateway")
    assert "plant-7" not in centre.follow("watch-a-fleet", "List the gateways")


def test_a_site_is_changed_from_the_centre(site, centre):
    change_by_orders(site, centre)


def test_missing_data_is_traced_and_sent_again(site, centre):
    def step(heading):
        return site.follow("data-does-not-arrive", heading)

    arrives(centre, "21.5")
    sensor = "mosquitto_pub -h gw1 -p 8883 -u boiler -q 1 -t plant/other/x -m 1"
    site.attempt(f"{sensor} -P PASSWORD")
    site.attempt(f"{sensor} -P WRONG --cafile plant-7/ca.pem")
    site.run(f"{sensor} -P PASSWORD --cafile plant-7/ca.pem")
    site.wait_for("sluice status", "dropped")
    with pytest.raises(AssertionError, match="Needs attention"):
        step("Ask the gateway")
    stored = step("Has the gateway stored it?")
    for sign in ("plant/boiler/temperature 21.5", "LOGINS-REFUSED +1", "RULES", "TLS handshake"):
        assert re.search(sign, stored), stored
    left = step("Has it left the gateway?")
    assert {"LINK", "LINK-FAULT", "LAG-RECORDS", "DEAD-LETTERS", "TARGET"} <= set(left.split())
    assert "PRESENT" in step("Does the centre have it?")

    centre.run("sluice topic delete plant-7.mqtt")
    with pytest.raises(AssertionError, match="MISSING-RANGES"):
        step("Does the centre have it?")
    step("Send it again")
    arrives(centre, "21.5")
    assert "No losses" in step("Is it lost?")


def test_current_values_get_a_topic_of_their_own(site, centre):
    site.follow("current-values")
    arrives(centre, "21.5", topic="plant-7.now")
    arrives(centre, "21.5")
