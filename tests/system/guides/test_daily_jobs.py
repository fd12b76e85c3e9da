"""The guides for one gateway do what they say."""

import re

import pytest

from support.guide import ROOT, blocks, guides
from support.guide_site import (
    add_pump,
    arrives,
    change_by_orders,
    give_bridge_files,
    publish,
    renew_by_orders,
    replay_and_retire_the_key,
)
from support.installed import TESTS, require


@pytest.mark.default
def test_every_section_with_commands_is_named_by_a_test():
    """A test follows a whole guide, or else names each of its sections."""
    files = [*ROOT.glob("tests/[a-z]*/*.py"), *ROOT.glob("tests/system/*/*.py")]
    tests = [file.read_text() for file in files]
    for name, page in guides().items():
        text = "".join(one for one in tests if f'"{name}"' in one or page in one)
        assert text, f"no test follows {name}"
        if page in text:
            continue
        for block in blocks(page, "sh"):
            if block.heading == "Undo it":
                assert f'"{name}", "Undo it"' in text, f"no test undoes {name}"
            elif f'follow("{name}")' not in text:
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
    site.follow("send-commands", "A setpoint")
    site.follow("send-commands", "A command")
    centre.follow("send-commands", "Send")
    site.follow("send-commands", "Receive")


def test_the_finished_site_file_forwards_any_alarm_and_can_be_rolled_back(site, centre):
    site.follow_blocks(blocks("docs/start/site-file.md"))
    publish(site, "OVERHEAT", kind="alarm")
    arrives(centre, "OVERHEAT", topic="plant-7.alarms")
    site.run("sluice site rollback")
    publish(site, "FIRE", kind="alarm")
    arrives(centre, "21.5", "FIRE")


def test_topics_and_other_keys_change(site):
    site.follow("change-a-site", "Change a topic")
    site.follow("change-a-site", "Change any other key")
    assert str(30 * 86_400_000) in site.run("sluice topic describe mqtt")


def test_a_sensor_is_added_read_and_locked_out(site, centre):
    site.follow("add-a-sensor", "Let it in")
    site.follow("add-a-sensor", "A sensor without TLS")
    arrives(centre, "21.5", '{"bar":2.4}', '{"bar":2.5}')
    site.follow("add-a-sensor", "Let an application read")
    login = "-b gw1:9093 --tls-ca plant-7/ca.pem --username historian"
    assert "21.5" in site.run(
        f"SLUICE_PASSWORD=PASSWORD sluice consume mqtt -g historian -n1 {login}"
    )
    site.follow("add-a-sensor", "Undo it")
    refused = site.attempt("mosquitto_pub -p 1884 -u pump -P PASSWORD -t plant/pump/x -m 1")
    assert "bad user name or password" in refused.stderr


def test_a_collector_writes_lines(site, centre):
    site.follow("modbus-and-opc-ua")
    arrives(centre, "modbus,name=press-1 bar=2.4", topic="plant-7.machines")
    write = "curl -s -o /dev/null -w '%{http_code}' -d 'a b=1' 127.0.0.1:8082/write?db=machines"
    assert site.run(write) == "401"


def test_kafka_streams_logs_in_on_the_gateway(site):
    require("java", "kafka")
    guide = "connect-a-local-program"
    site.follow("connect-a-local-program")
    [properties] = blocks(guides()[guide], "properties")
    (site.home / "counter.properties").write_text(properties.text)
    java = f"java -cp '{TESTS}/.cache/kafka/libs/*' {TESTS}/system/guides/Counter.java"
    site.run(f"{java} counter.properties > counter.log 2>&1 <&- &")
    publish(site, "22")
    site.wait_for("sluice consume counts -e -f '%k %v\\n'; cat counter.log", "boiler 2\n")


def test_a_shared_topic_gets_old_and_new_records(site, centre):
    arrives(centre, "21.5")
    centre.follow("prepare-the-centre", "Where topics are scarce")
    site.follow("prepare-the-centre", "On the gateway")
    publish(site, "22")
    arrives(centre, "21.5", "22", topic="readings")
    centre.follow("prepare-the-centre", "Undo it")
    assert "plant-7" not in centre.run("sluice user list; sluice acl list")


def test_a_gateway_without_a_bundle_gets_a_mirror(new_gateway, centre):
    gateway = new_gateway("gw1")
    gateway.run("systemctl start sluice; echo PASSWORD > centre.password")
    gateway.run("mosquitto_pub -q 1 -t plant/boiler/temperature -m 21.5")
    gateway.follow("prepare-the-centre", "A gateway that is already set up")
    arrives(centre, "21.5")


def test_a_bridge_forwards_and_replays(site, centre):
    give_bridge_files(site, centre)
    # Only the file that the guide installs can vouch for the other broker.
    site.run(": > /etc/ssl/certs/ca-certificates.crt")
    site.follow("forward-to-mqtt", "Add the bridge")
    arrives(centre, "21.5", topic="mqtt")
    site.follow("forward-to-mqtt", "Send messages again")
    arrives(centre, "21.5", "21.5", topic="mqtt")
    site.follow("forward-to-mqtt", "Undo it")
    site.wait_for("sluice status", r"(?s)\A(?!.*cloud).*mirror headquarters")


def test_a_metered_link_carries_only_changes(site, centre):
    arrives(centre, "21.5")
    site.follow("metered-link")
    for value in ("30", "30.1", "31"):
        publish(site, value)
    arrives(centre, "21.5", "30", "31")
    arrives(site, "21.5", "30", "30.1", "31", topic="mqtt")
    site.run("sudo sluice site rollback")
    publish(site, "31.1")
    arrives(centre, "21.5", "30", "31", "31.1")


def test_the_fleet_lists_serves_and_forgets_a_gateway(site, centre):
    centre.follow("watch-a-fleet", "List the gateways")
    centre.follow("watch-a-fleet", "Open the page")
    centre.follow("watch-a-fleet", "Get alerts")
    site.close()
    centre.step(*blocks("docs/features/fleet/fleet.md", "sh", "Remove a retired gateway"))
    assert "plant-7" not in centre.attempt("sluice fleet status --profile centre.toml").stdout


def test_a_site_is_renewed_from_the_centre(site, centre):
    change_by_orders(site, centre)
    renew_by_orders(site, centre, with_password=True)
    site.run("""
        systemctl restart sluice
        mosquitto_pub -h gw1 -p 8883 --cafile /etc/sluice/site/ca.pem \
          -u valve -P PASSWORD -q 1 -t plant/valve/state -m open
    """)
    arrives(centre, "21.5", "open")


def test_a_site_is_changed_from_the_centre(site, centre):
    change_by_orders(site, centre)
    replay_and_retire_the_key(site, centre)
    keys = '"$(cat fleet.pub)" --fleet-key "$(cat spare.pub)"'
    site.follow("fleet", "Let a site take orders", replace={keys: "off"})
    assert "fleet.keys" not in site.run("sluice config show --changed")


def test_missing_data_is_traced_and_sent_again(site, centre):
    def step(heading):
        return site.follow("data-does-not-arrive", heading)

    add_pump(site)
    arrives(centre, "21.5", '{"bar":2.4}')
    sensor = "mosquitto_pub -h gw1 -p 8883 -u boiler -q 1 -t plant/other/x -m 1"
    site.attempt(f"{sensor} -P PASSWORD")
    site.attempt(f"{sensor} -P WRONG --cafile plant-7/ca.pem")
    site.run(f"{sensor} -P PASSWORD --cafile plant-7/ca.pem")
    site.wait_for("sluice status", "dropped")
    assert "Needs attention" in step("Ask the gateway")
    stored = step("Has the gateway stored it?")
    for sign in ("LOGINS-REFUSED +1", "TLS handshake"):
        assert re.search(sign, stored), stored
    assert "MONTH-BYTES" in step("Has it left the gateway?")
    step("Does the centre have it?")

    centre.run("sluice topic delete plant-7.mqtt")
    verified = site.attempt("sluice mirror verify headquarters --from -2h")
    assert verified.returncode == 1 and "MISSING-RANGES" in verified.stdout
    step("Send it again")
    arrives(centre, "21.5", '{"bar":2.4}')
    denied = "...\nnot stored - 1 mqtt_user boiler denied ..."
    site.follow("data-does-not-arrive", "Is it lost?", replace={"No losses are recorded.": denied})


def test_current_values_get_a_topic_of_their_own(site, centre):
    site.follow("current-values")
    arrives(centre, "21.5", topic="plant-7.now")
    arrives(centre, "21.5")


def test_a_field_stays_at_the_site_until_that_is_undone(site, centre):
    add_pump(site)
    site.follow("keep-a-field-from-the-centre")
    assert "Ada" in site.run("sluice consume mqtt -e")
    assert "Ada" not in centre.run("sluice consume plant-7.mqtt -e")
    assert "operator" in site.attempt("sluice site rollback").stderr
    site.follow("keep-a-field-from-the-centre", "Undo it")
    publish(site, """'{"operator":"Ada"}'""", kind="shift")
    centre.wait_for("sluice consume plant-7.mqtt -e", "Ada")


def test_a_microcontroller_can_check_the_gateway_by_its_address(site, centre):
    guide = "connect-a-microcontroller"
    check = blocks(guides()[guide], "sh")[1]
    assert "IP address mismatch" in site.attempt(check.text).stdout
    site.follow("connect-a-microcontroller")
    arrives(centre, "21.5", "73")


def test_technicians_see_the_page_and_change_nothing(site):
    site.follow("give-technicians-the-page")
    curl = "curl -s --cacert /etc/sluice/page/ca.pem -u technician:PASSWORD https://gw1:9645"
    # The laptop trusts an authority that has no key, and that is not the site's.
    assert site.run("ls /etc/sluice/page").split() == ["ca.pem", "gateway.key", "gateway.pem"]
    assert "CA:TRUE" not in site.run("openssl x509 -in /etc/sluice/page/gateway.pem -noout -text")
    assert site.attempt("curl -s --cacert plant-7/ca.pem https://gw1:9645").returncode == 60
    assert "21.5" in site.run(f"{curl}/ui/mqtt/topics?filter=plant/boiler/temperature")
    assert site.run(f"{curl}/mirrors/headquarters/pause -X POST -w '%{{http_code}}'")[-3:] == "403"
