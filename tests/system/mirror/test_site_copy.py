"""A new card or a backup restores the gateway's sealed copy before a record leaves."""

import json
import os
import shutil

import pytest

from support import Broker, run_sluice, wait_until
from support.bundled_site import BundledSite, admit, password_flags
from support.mqtt_client import Client
from support.ordered_modules import declaration, provide, variant
from support.orders import Operator
from support.producers import deliver, publish_in_turn
from support.rules import findings
from support.secure import MOSQUITTO_HASHES, Site, table
from support.site_settings import apply, export
from support.summaries import changes_of_alarms, declared
from support.transforms import deploy, deploy_builtin, listed, read, read_until, texts

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")

SITE = "plant-7"
TARGET, ORDERS = f"{SITE}.raw", f"{SITE}.sluice-orders"
ON_MIRROR = {"on": "mirror", "mirror": "headquarters"}
CURRENT = "the centre has the settings and users for a new card"
NO_COPY = "a new card will lack transform private"


def redaction(**place):
    keys = {"name": "private", "builtin": "redact", "input.topic": "raw", "var.FIELDS": "ssn"}
    return table("transform", keys | (place or ON_MIRROR))


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


def new_site(operator, *, takes_orders=False):
    flags = ("--centre", operator.centre.bootstrap, "--centre-plaintext")
    return BundledSite(operator, SITE, *flags, takes_orders=takes_orders)


@pytest.fixture
def site(operator):
    with new_site(operator) as site:
        yield site


def copies(centre):
    return [record.value for record in read(centre, ORDERS) if record.key == b"copy"]


def copy_check(gateway):
    checks = gateway.admin_json("/status")["checks"]
    return next((check["detail"] for check in checks if check["name"] == "copy"), "")


def wait_for_check(gateway, text):
    wait_until(lambda: text in copy_check(gateway), f"the check `copy` to say: {text}")


def wait_for_copy(gateway):
    wait_for_check(gateway, CURRENT)


def replace_card(gateway):
    gateway.kill()
    shutil.rmtree(gateway.data_dir)


def store(gateway, number):
    deliver(gateway, "raw", [f'{{"n":{number},"ssn":"secret"}}'])


def arrives_redacted(centre, number):
    assert "secret" not in "".join(read_until(centre, TARGET, f'{{"n":{number},"ssn":null}}'))


def assert_is_held(gateway, centre, cause):
    store(gateway, 1)
    wait_for_check(gateway, cause)
    assert "records are held back" in findings(gateway, "copy")[0]
    gateway.kill()
    gateway.start()
    wait_for_check(gateway, cause)
    assert not read(centre, TARGET)


def users(gateway):
    return [row["user"] for row in json.loads(gateway.cli("user", "list", "--output=json").stdout)]


@pytest.mark.default
def test_a_new_card_has_the_settings_builtins_users_and_acls(site, operator):
    [gateway], centre = site.gateways, operator.centre
    applied = apply(gateway, export(gateway) + redaction(on="ingest"))
    deployed = deploy_builtin(
        gateway, "copier", "keep", "--input-topic raw --output-topic kept --var FIELDS=n,ssn"
    )
    assert "new card" not in f"{applied}{deployed}"
    gateway.cli("user", "create", "boiler", stdin="secret\n")
    gateway.cli("acl", "create", "--user", "boiler", "--allow", "write", "--mqtt", "plant/#")
    settings, acls = export(gateway), gateway.cli("acl", "list").stdout
    wait_for_copy(gateway)
    written = copies(centre)
    assert not any(word in written[-1] for word in (b"boiler", b"private", b"ssn"))

    replace_card(gateway)
    centre.stop()
    gateway.start()
    store(gateway, 1)
    wait_for_check(gateway, "records are held back")
    centre.start()
    arrives_redacted(centre, 1)
    assert read_until(centre, f"{SITE}.kept", '{"n":1,"ssn":null}') == ['{"n":1,"ssn":null}']
    assert gateway.admits("boiler", "secret")
    assert (export(gateway), gateway.cli("acl", "list").stdout) == (settings, acls)
    wait_for_copy(gateway)
    assert copies(centre) == written


def test_a_new_card_clears_the_alarms_that_the_old_one_has_raised(site, operator):
    def states():
        alarms = changes_of_alarms(read(operator.centre, f"{SITE}.alarms"))
        return [(key, state) for key, _, state in alarms]

    def send_and_count(key, value):
        deliver(gateway, "raw", [value], key=key)
        return len(states())

    [gateway] = site.gateways
    apply(gateway, export(gateway) + declared("alarm", "alarms", WHERE="> 8"))
    deliver(gateway, "raw", ["1", "9"], key=b"pump")
    wait_until(states, "the alarm")
    wait_for_copy(gateway)
    replace_card(gateway)
    gateway.start()
    wait_for_copy(gateway)
    wait_until(lambda: send_and_count(b"pump", "1") > 1, "the state of the pump")
    gateway.stop()
    gateway.start()
    deliver(gateway, "raw", ["1", "9"], key=b"pump")
    expected = [(b"pump", state) for state in ("raised", "cleared", "raised")]
    wait_until(lambda: states() == expected, "the next alarm")


@pytest.mark.default
def test_a_new_card_keeps_the_readings_that_a_restored_rule_keeps_at_the_site(site, operator):
    [gateway], centre = site.gateways, operator.centre
    rules = 'mqtt.rules = ["plant/+/camera -> frames.{1}", "plant/+/level -> levels"]\n'
    local = 'linger.ms = 10\nlocal.topics = ["frames.door"]'
    apply(gateway, rules + export(gateway).replace("linger.ms = 10", local))
    wait_for_copy(gateway)
    replace_card(gateway)
    centre.stop()
    gateway.start()
    for topic, payload in (
        ("plant/door/camera", "private"),
        ("plant/yard/camera", "yard"),
        ("plant/tank/level", "tank"),
        ("other", "first"),
    ):
        publish_in_turn(Client(gateway.mqtt_port, "sensor", host=gateway.host), [topic], payload)
    centre.start()
    assert read_until(centre, f"{SITE}.mqtt", "first") == ["yard", "tank", "first"]

    gateway.kill()
    gateway.start()
    gateway.cli("mirror", "replay", "headquarters", "--topic", "mqtt", "--from", "offset:0")
    wait_until(lambda: texts(read(centre, f"{SITE}.mqtt")).count("first") == 2, "the replay")
    assert texts(read(centre, f"{SITE}.mqtt")) == ["yard", "tank", "first"] * 2
    assert "private" in texts(read(gateway, "mqtt"))


def test_a_backup_catches_up_and_a_lost_copy_is_written_again(site, operator, tmp_path):
    [gateway], centre = site.gateways, operator.centre
    site.forwards()
    gateway.cli("user", "create", "revoked", stdin="secret\n")
    wait_for_copy(gateway)
    gateway.stop()
    shutil.copytree(gateway.data_dir, tmp_path / "backup")
    centre.cli("topic", "delete", ORDERS)
    gateway.start()
    wait_until(lambda: copies(centre), "the copy")
    gateway.cli("user", "delete", "revoked")
    apply(gateway, export(gateway) + redaction())
    wait_for_copy(gateway)

    replace_card(gateway)
    shutil.copytree(tmp_path / "backup", gateway.data_dir)
    gateway.start()
    store(gateway, 1)
    arrives_redacted(centre, 1)
    assert not users(gateway)


def test_a_user_that_is_created_on_a_backup_brings_back_no_other(site, operator, tmp_path):
    [gateway], centre = site.gateways, operator.centre
    site.forwards()
    gateway.cli("user", "create", "revoked", stdin="secret\n")
    wait_for_copy(gateway)
    gateway.stop()
    shutil.copytree(gateway.data_dir, tmp_path / "backup")
    gateway.start()
    gateway.cli("user", "delete", "revoked")
    wait_until(lambda: len(copies(centre)) > 1 and CURRENT in copy_check(gateway), "the copy")

    replace_card(gateway)
    shutil.copytree(tmp_path / "backup", gateway.data_dir)
    centre.stop()
    gateway.start()
    gateway.cli("user", "create", "boiler", stdin="secret\n")
    wait_for_check(gateway, "a new card would lack the last changes")
    centre.start()
    store(gateway, 1)
    wait_for_copy(gateway)
    assert users(gateway) == ["boiler"]


def test_a_backup_keeps_its_later_changes_of_users_across_a_restart(site, operator, tmp_path):
    [gateway], centre = site.gateways, operator.centre
    site.forwards()
    for name in ("changed", "stolen"):
        gateway.cli("user", "create", name, stdin="secret\n")
    wait_for_copy(gateway)
    # The backup has a change that no copy has yet, and that a later one takes back.
    centre.stop()
    gateway.stop()
    gateway.start()
    gateway.cli("user", "create", "visitor", stdin="secret\n")
    gateway.stop()
    shutil.copytree(gateway.data_dir, tmp_path / "backup")
    centre.start()
    gateway.start()
    gateway.cli("user", "delete", "visitor")
    gateway.cli("user", "create", "later", stdin="secret\n")
    store(gateway, 1)
    wait_until(lambda: len(copies(centre)) > 1, "the copy")
    wait_for_copy(gateway)

    replace_card(gateway)
    shutil.copytree(tmp_path / "backup", gateway.data_dir)
    centre.stop()
    gateway.start()
    wait_for_check(gateway, "a new card would lack the last changes")
    gateway.cli("user", "delete", "stolen")
    gateway.cli("user", "create", "changed", stdin="another\n")
    gateway.kill()
    centre.start()
    gateway.start()
    wait_for_copy(gateway)
    assert users(gateway) == ["changed", "later"]
    assert gateway.admits("changed", "another")
    assert not (gateway.data_dir / "sluice.access").exists()


def test_only_an_apply_that_changes_a_setting_ends_the_wait_and_it_warns(site, operator):
    [gateway], centre = site.gateways, operator.centre
    apply(gateway, export(gateway) + redaction())
    settings = export(gateway)
    wait_for_copy(gateway)
    replace_card(gateway)
    centre.stop()
    gateway.start()
    store(gateway, 1)
    bare = export(gateway)
    changed = bare.replace("linger.ms = 10", "linger.ms = 20")
    for text, warns in ((changed, True), (settings, False)):
        warnings = "".join(apply(gateway, text, "--dry-run")["warnings"])
        assert ("adds no redaction" in warnings) == warns
    assert "nothing was stored" in "".join(apply(gateway, bare)["warnings"])
    centre.start()
    arrives_redacted(centre, 1)
    assert export(gateway) == settings


def test_the_copy_is_not_written_while_the_mirror_is_paused(site, operator):
    [gateway], centre = site.gateways, operator.centre
    site.forwards()
    gateway.cli("mirror", "pause", "headquarters")
    gateway.cli("user", "create", "boiler", stdin="secret\n")
    wait_for_check(gateway, "a new card would lack the last changes")
    written = copies(centre)
    gateway.cli("mirror", "resume", "headquarters")
    wait_for_copy(gateway)
    assert len(copies(centre)) == len(written) + 1


def test_a_newer_bundle_wins_and_changes_at_the_site_stay(operator):
    site = new_site(operator)
    [gateway] = site.gateways

    def make_bundle(*names):
        lines = (f"{name}:{MOSQUITTO_HASHES['pbkdf2']}\n" for name in names)
        (site.directory / "users").write_text("".join(lines))
        site.init()

    make_bundle("changed", "deleted", "revoked")
    with site:
        wait_until(lambda: len(users(gateway)) == 3, "the import")
        gateway.cli("user", "create", "changed", stdin="another\n")
        gateway.cli("user", "create", "local", stdin="secret\n")
        gateway.cli("user", "delete", "deleted")
        apply(gateway, export(gateway) + redaction())
        wait_for_copy(gateway)
        replace_card(gateway)
        make_bundle("added", "changed", "deleted")
        site.edit("mirror.toml", "linger.ms = 10", "linger.ms = 20")
        gateway.join(site.bundle(gateway))
        gateway.start()
        wait_for_copy(gateway)
        assert users(gateway) == ["added", "changed", "local"]
        assert gateway.admits("changed", "another")
        assert "linger.ms = 20" in export(gateway) and "private" in export(gateway)


def test_what_is_revoked_of_the_bundle_on_a_new_card_stays_revoked(operator):
    site, centre = new_site(operator), operator.centre
    [gateway], names = site.gateways, ("changed", "deleted", "kept")
    hashes = (f"{name}:{MOSQUITTO_HASHES['pbkdf2']}\n" for name in names)
    (site.directory / "users").write_text("".join(hashes))
    rules = (f"user {name}\ntopic write {name}/#\n" for name in names)
    (site.directory / "acls").write_text("".join(rules))
    site.init()
    with site:
        wait_until(lambda: len(users(gateway)) == 3, "the import")
        gateway.cli("user", "create", "kept", stdin="of the old card\n")
        gateway.cli("acl", "delete", "--user", "changed")
        wait_for_copy(gateway)
        replace_card(gateway)
        centre.stop()
        gateway.start()
        wait_until(lambda: len(users(gateway)) == 3, "the import")
        gateway.cli("user", "create", "changed", stdin="another\n")
        gateway.cli("user", "delete", "deleted")
        gateway.cli("acl", "delete", "--user", "deleted")
        centre.start()
        wait_for_copy(gateway)
        assert users(gateway) == ["changed", "kept"]
        assert gateway.admits("changed", "another") and gateway.admits("kept", "of the old card")
        acls = gateway.cli("acl", "list").stdout
        assert [name for name in names if f"{name}/#" in acls] == ["kept"]


@pytest.mark.parametrize("has_redaction", [True, False])
def test_after_a_theft_no_login_returns_and_a_redaction_holds_the_records(
    site, operator, has_redaction
):
    [gateway], centre = site.gateways, operator.centre
    settings = export(gateway) + redaction() * has_redaction
    apply(gateway, settings)
    gateway.cli("user", "create", "boiler", stdin="secret\n")
    wait_for_copy(gateway)
    replace_card(gateway)
    site.init("--stolen", gateway.name)
    gateway.join(site.bundle(gateway))
    gateway.start()
    if has_redaction:
        assert_is_held(gateway, centre, "another bundle's secret")
        apply(gateway, settings)
        arrives_redacted(centre, 1)
        wait_for_copy(gateway)
    else:
        site.forwards()
    assert not users(gateway)


def test_a_deployed_module_holds_the_records_until_it_is_back(site, operator):
    [gateway], centre = site.gateways, operator.centre
    flags = "--on mirror --mirror headquarters --input-topic raw --var FIELDS=ssn"
    deploy(gateway, "private", "redact", flags)
    wait_for_copy(gateway)
    replace_card(gateway)
    gateway.start()
    assert_is_held(gateway, centre, "lacks transform private")
    deploy(gateway, "private", "redact", flags)
    arrives_redacted(centre, 1)


def test_a_missing_file_holds_the_records_and_the_users_return(site, operator):
    [gateway], centre = site.gateways, operator.centre
    provide(gateway.etc, variant(1))
    apply(gateway, export(gateway) + declaration(**ON_MIRROR, var_FIELDS="ssn"))
    gateway.cli("user", "create", "boiler", stdin="secret\n")
    wait_for_copy(gateway)
    replace_card(gateway)
    shutil.rmtree(gateway.etc / "site-files")
    gateway.start()
    assert_is_held(gateway, centre, "private.wasm")
    assert gateway.admits("boiler", "secret")
    gateway.kill()
    provide(gateway.etc, variant(1))
    gateway.start()
    arrives_redacted(centre, 1)


def test_an_ordered_module_returns_with_its_hidden_value_and_later_changes(operator):
    with new_site(operator, takes_orders=True) as site:
        [gateway] = site.gateways
        provide(operator.directory, variant(1))
        text = export(gateway) + declaration(**ON_MIRROR, var_FIELDS="ssn")
        assert operator.apply(SITE, text, "--send-variables")[0] == "applied"
        changed = export(gateway).replace("linger.ms = 10", "linger.ms = 20")
        assert operator.apply(SITE, changed)[0] == "applied"
        apply(gateway, export(gateway).replace("linger.ms = 20", "linger.ms = 30"))
        wait_for_copy(gateway)
        settings = export(gateway)
        replace_card(gateway)
        gateway.start()
        store(gateway, 1)
        arrives_redacted(operator.centre, 1)
        assert export(gateway) == settings and "private" in listed(gateway)
        assert "changed at the site" in operator.apply(SITE, changed)[1]


def test_a_site_that_may_not_read_its_copy_forwards_and_the_doctor_warns(tmp_path):
    with Site(tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)
        admit(centre, SITE, "password", SITE)
        deny = ("--user", SITE, "--deny", "all", "--topic", ORDERS)
        run_sluice("acl", "create", *deny, "--brokers", centre.bootstrap)
        flags = ("--centre", centre.address("sasl"), "--centre-ca", centre.authority)
        login = ("--centre-username", SITE, *password_flags(operator, "password"))
        with BundledSite(operator, SITE, *flags, *login, takes_orders=False) as site:
            [gateway] = site.gateways
            site.forwards()
            wait_for_check(gateway, "no copy is kept")
            assert not findings(gateway, "copy")
            report = json.loads(gateway.cli("doctor", "--output=json", check=False).stdout)
            [check] = [check for check in report["checks"] if check["name"] == "copy"]
            assert check["status"] == "warning"


def test_without_a_bundle_only_a_command_that_adds_a_redaction_warns(operator):
    text = operator.mirror(SITE, name="headquarters")
    with Broker(operator.directory / "gateway", {}, text) as gateway:
        assert NO_COPY in "".join(apply(gateway, text + redaction())["warnings"])
        changed = text.replace("linger.ms = 10", "linger.ms = 20") + redaction()
        assert NO_COPY not in "".join(apply(gateway, changed)["warnings"])
        flags = "--on ingest --input-topic other --var FIELDS=ssn"
        deployed = deploy_builtin(gateway, "private-too", "redact", flags)
        assert NO_COPY in deployed.stdout + deployed.stderr
    with operator.gateway(SITE, name="headquarters"):
        state, details = operator.apply(SITE, text + redaction())
        assert state == "applied" and NO_COPY not in details
        assert not copies(operator.centre)
