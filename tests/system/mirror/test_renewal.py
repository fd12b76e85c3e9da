"""`sluice fleet join`, with another Sluice as the centre. See also test_renewal_kafka.py."""

import gzip
import json
import os
import shutil
import subprocess

import pytest

from support import free_port, run_sluice, wait_until
from support.bundled_site import BundledSite, admit, password_flags, set_password
from support.command import binary
from support.ordered_modules import declaration, provide, running_hash, variant
from support.orders import Operator, make_key, rejected
from support.rules import findings
from support.secure import MOSQUITTO_HASHES, Site, table

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")

SITE = "plant-7"
FIRST = "first-password"
SECOND = "second-password"


@pytest.fixture
def operator(tmp_path):
    with Site(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


def centre_flags(centre):
    return "--centre", centre.address("sasl"), "--centre-ca", centre.authority


def new_site(operator, name=SITE, count=1):
    admit(operator.centre, name, FIRST, name)
    login = ("--centre-username", name, *password_flags(operator, FIRST))
    return BundledSite(operator, name, *centre_flags(operator.centre), *login, count=count)


@pytest.fixture
def site(operator):
    with new_site(operator) as site:
        yield site


def restart(gateway):
    gateway.kill()
    gateway.start()


def change_password(site):
    assert site.renew(*password_flags(site.operator, SECOND)) == {"stored"}
    set_password(site.operator.centre, SITE, SECOND)
    wait_until(lambda: site.send()[0] == {"proven"}, "the proof")


@pytest.mark.default
def test_a_password_replaces_the_old_one_only_after_it_has_worked(site, operator):
    [gateway] = site.gateways
    assert site.renew(*password_flags(operator, "mistyped")) == {"stored"}
    restart(gateway)
    site.forwards()
    change_password(site)
    restart(gateway)
    site.forwards()
    assert FIRST in (gateway.etc / "site/centre.password").read_text()


def test_no_secret_leaves_the_gateway(site, operator, tmp_path):
    [gateway] = site.gateways
    change_password(site)
    site.forwards()
    for subject in ("status", "log", "site", "mirrors"):
        operator.run("get", subject, SITE)
    archive = tmp_path / "support.tar.gz"
    subprocess.run([*gateway.prefix, binary(), "support-bundle", archive], check=True)
    support = gzip.decompress(archive.read_bytes())
    assert b"may write to" in support, "the doctor logs in with the renewed password"
    seen = b"".join(record.value for record in operator.records(SITE))
    seen += support + gateway.log().encode()
    order_secret = (gateway.etc / "site/order.secret").read_text().strip()
    for secret in (FIRST, SECOND, order_secret, "PRIVATE KEY"):
        assert secret.encode() not in seen


def test_a_refused_renewal_names_a_faulty_line_without_its_value(site, operator):
    [gateway] = site.gateways
    (gateway.etc / "conf.d/assembly line east.toml").write_text('shards = "hunter2"\n')
    site.init(*password_flags(operator, SECOND))
    states, details = site.send()
    assert states == {"refused"}
    assert "shards in file /etc/sluice/conf.d/assembly line east.toml line 1" in details
    assert "hunter2" not in details


def test_a_wrong_authority_or_address_is_corrected(site, operator, tmp_path):
    with Site(tmp_path / "stranger") as stranger:
        admit(stranger, SITE, FIRST, SITE)
        for flags, cause in [
            (("--centre-ca", stranger.authority), "TLS"),
            (("--centre", f"127.0.0.1:{free_port()}"), "cannot reach"),
            (centre_flags(stranger), "lacks this order"),
            (password_flags(operator, SECOND), "an address that has never worked"),
        ]:
            site.init(*flags)
            states, details = site.send()
            assert states == {"refused"} and cause in details
            site.forwards()
    site.wait_until_listed("refused")
    addresses = f"{operator.centre.address('sasl')},127.0.0.1:{free_port()}"
    assert site.renew("--centre", addresses, "--centre-ca", operator.centre.authority) == {"stored"}
    assert site.renew(*password_flags(operator, FIRST)) == {"proven"}


def test_a_login_with_fewer_rights_waits_while_the_old_one_works(site, operator):
    centre = operator.centre
    site.forwards()
    set_password(centre, "new", SECOND)
    centre.allow("new", "read,write", "--topic", f"{SITE}.sluice-orders")
    centre.allow("new", "read", "--topic", f"{SITE}.raw")
    site.init("--centre-username", "new", *password_flags(operator, SECOND))
    states, details = site.send()
    assert states == {"refused"} and "lacks the right Write" in details
    site.forwards()
    centre.allow("new", "write", "--topic", f"{SITE}.", "--prefixed")
    wait_until(lambda: "topic sluice-fleet" in site.send()[1], "the next missing right")
    centre.cli("user", "delete", SITE)
    wait_until(lambda: site.send()[0] == {"proven"}, "the only login that is left")
    site.forwards()


def test_any_other_difference_is_listed_and_not_taken(site):
    for file, line, name in [
        ("settings.toml", 'storage.bytes.max = "9G"', "storage.bytes.max"),
        ("settings.toml", 'mqtt.rules = ["a/# -> b"]', "mqtt.rules"),
        ("mirror.toml", 'topics = ["other"]', "mirror[headquarters].topics"),
    ]:
        before = (site.directory / file).read_text()
        site.edit(file, before, f"{before}{line}\n")
        states, details = site.send()
        assert states == {"proven"} and name in details
        site.forwards()
        site.edit(file, f"{line}\n", "")
    site.edit("mirror.toml", "site/centre.password", "site/order.secret")
    assert "outside the bundle" in site.send()[1]
    site.wait_until_listed("refused")
    (site.directory / "gw1.order.secret").unlink()
    site.edit("mirror.toml", "site/order.secret", "site/centre.password")
    assert "another site/order.secret" in site.send()[1]
    site.forwards()


def test_an_added_node_and_a_copy_of_applied_settings_prevent_no_renewal(operator):
    redaction = (
        '[[transform]]\nname = "private"\nbuiltin = "redact"\nvar.FIELDS = "who"\n'
        'on = "ingest"\ninput.topic = "people"\n'
    )
    with new_site(operator, count=3) as site:
        site.edit("settings.toml", "\n", "\n" + redaction)
        assert "not renewed: transform[private]" in site.send()[1]
        applied = operator.run("get", "site", SITE).stdout + redaction
        assert operator.apply(SITE, applied)[0] == "applied"
        site.init("--witness", "panel=127.19.51.3")
        assert site.send() == ({"proven"}, "")


def test_the_certificate_and_the_fleet_keys_change_without_a_restart(site, operator, tmp_path):
    [gateway] = site.gateways
    before = gateway.certificate()
    assert site.renew() == {"proven"}
    renewed = gateway.certificate()
    assert renewed != before
    third = tmp_path / "third.key"
    site.init("--fleet-key", operator.public_keys[1], "--fleet-key", make_key(third))
    assert "must list the key" in operator.run("join", site.directory, check=False).stderr
    assert site.send(key=operator.spare)[0] == {"proven"}
    assert "rejected" not in gateway.status_text()
    for _ in range(2):
        operator.run("get", "site", SITE, key=third)
        count = rejected(gateway).get("signature", 0)
        operator.run("get", "status", SITE, "--timeout=0", check=False)
        wait_until(lambda old=count: rejected(gateway).get("signature", 0) > old, "the rejection")
        restart(gateway)
    assert gateway.certificate() == renewed
    assert "need a restart" not in gateway.log()


def write_sensors(site, *names):
    hashed = MOSQUITTO_HASHES["pbkdf2"]
    (site.directory / "users").write_text("".join(f"{name}:{hashed}\n" for name in names))
    rules = (f"user {name}\ntopic write plant/{name}/#\n" for name in names)
    (site.directory / "acls").write_text("".join(rules))
    site.init()


def users_of(gateway, command):
    return {row["user"] for row in json.loads(gateway.cli(command, "list", "--output=json").stdout)}


@pytest.mark.parametrize("count", [1, 3])
def test_a_bundle_brings_its_sensors_and_removes_only_its_own(operator, count):
    site = new_site(operator, count=count)
    write_sensors(site, "boiler", "pump")
    with site:
        gateway = site.gateways[-1]
        wait_until(lambda: users_of(gateway, "user") == {"boiler", "pump"}, "the import")
        wait_until(lambda: gateway.admits("pump", "secret"), "the login")
        for name in ("local", "boiler"):
            gateway.cli("user", "create", name, stdin="changed\n")
        gateway.cli("acl", "create", "--user", "local", "--allow", "read", "--mqtt", "#")
        many = {f"sensor-{number}" for number in range(3000)}
        write_sensors(site, "boiler", *many)
        assert site.send()[0] == {"proven"}
        assert users_of(gateway, "user") == users_of(gateway, "acl") == {"local", "boiler", *many}
        assert gateway.admits("boiler", "changed") and not gateway.admits("pump", "secret")
        for name in ("users", "acls"):
            (site.directory / name).unlink()
        assert site.renew() == {"proven"}
        restart(gateway)
        assert users_of(gateway, "user") == users_of(gateway, "acl") == {"local"}


def test_a_moved_site_keeps_its_ordered_settings_also_on_a_new_card(site, operator, tmp_path):
    [gateway] = site.gateways
    earlier = operator.run("get", "site", SITE).stdout
    assert operator.apply(SITE, earlier + "batch.bytes = 5000\n")[0] == "applied"
    with Site(tmp_path / "new") as new_centre:
        admit(new_centre, "moved", SECOND, SITE)
        profile = operator.write("new-centre", f'brokers = "{new_centre.bootstrap}"')
        login = ("--centre-username", "moved", *password_flags(operator, SECOND))
        site.init(*centre_flags(new_centre), *login)
        assert site.send("--new-centre", profile) == ({"proven"}, "")
        operator.centre.kill()
        operator.centre = new_centre
        site.forwards()
        wait_until(lambda: site.listed("changed_locally") == [False], "the status record")
        # The file still names the old centre.
        assert operator.apply(SITE, earlier + "batch.bytes = 6000\n")[0] == "applied"
        site.forwards()
        gateway.kill()
        shutil.rmtree(gateway.data_dir)
        gateway.join(site.bundle(gateway))
        gateway.start()
        site.forwards()
        assert "6000" in gateway.cli("site", "export").stdout


def test_either_copy_may_be_damaged_and_a_local_join_supersedes_both(site, operator, tmp_path):
    [gateway] = site.gateways
    original = shutil.copy(site.bundle(gateway), tmp_path)
    change_password(site)
    for name in ("sluice.renewal", "sluice.renewal.copy"):
        gateway.kill()
        file = gateway.data_dir / name
        file.write_bytes(file.read_bytes().replace(b"second", b"secone"))
        gateway.start()
        site.forwards()
        wait_until(lambda file=file: SECOND.encode() in file.read_bytes(), "the repair")
    (gateway.etc / "site/centre.password").write_text("by hand\n")
    wait_until(lambda: "a renewal takes its place" in gateway.status_text(), "the warning")
    gateway.stop()
    set_password(operator.centre, SITE, FIRST)
    gateway.join(original)
    gateway.start()
    site.forwards()
    wait_until(lambda: b"older bundle" in operator.records(SITE)[-1].value, "the result")
    assert site.send()[0] == {"stored"}


def test_a_rollout_stops_at_a_refusal_and_an_offline_site_is_listed(site, operator):
    with new_site(operator, "plant-8") as second:
        command = ("join", site.directory, second.directory, "--first=1", "--watch=1s")
        for each in (site, second):
            each.edit("mirror.toml", "site/centre.password", "site/order.secret")
        assert "1 not sent, 1 refused" in operator.run(*command, check=False).stdout
        second.gateways[0].kill()
        wait_until(lambda: second.listed("state") == ["silent"], "the silence")
        for each in (site, second):
            each.edit("mirror.toml", "site/order.secret", "site/centre.password")
        assert "1 proven, 1 offline" in operator.run(*command).stdout
        assert second.listed() == ["waiting"]
        second.gateways[0].start()
        second.wait_until_listed("proven")


def test_a_gateway_without_its_order_secret_is_renewed_after_one_join(operator):
    """A join of release 0.4.0 or older has not installed that file."""
    site = new_site(operator)
    [gateway] = site.gateways
    gateway.join(site.bundle(gateway))
    (gateway.etc / "site/order.secret").unlink()
    with gateway:
        site.wait_until_listed("cannot: no order.secret")
        gateway.join(site.bundle(gateway))
        restart(gateway)
        site.wait_until_listed("proven")
        change_password(site)
        site.forwards()


def test_init_keeps_each_secret_and_no_bad_or_outdated_users_are_sent(operator):
    site = new_site(operator, count=2)
    files = sorted(site.directory.glob("*.order.secret"))
    before = [file.read_text() for file in files]
    site.init("--nodes", "gw1")
    assert [file.read_text() for file in files] == before and len(set(before)) == 2
    (site.directory / "users").write_text("boiler:clear-text\n")
    assert "users has changed" in operator.run("join", site.directory, check=False).stderr
    result = run_sluice("site", "init", site.directory, check=False)
    assert result.returncode == 2 and f"{site.directory}/users: line 1" in result.stderr


@pytest.mark.default
def test_the_directory_keeps_every_login_and_a_theft_reuses_none(operator):
    site = new_site(operator)
    (site.directory / "centre.password").write_text("edited\n")
    site.init()
    site.init(*password_flags(operator, SECOND))
    site.init()
    kept = sorted(site.directory.glob("previous/*/centre.password"))
    assert [file.read_text().strip() for file in kept[-2:]] == [FIRST, "edited"]
    for node, user, password, error in [
        ("gw9", "new", "unused", "no node gw9"),
        ("gw1", SITE, "unused", "name a new user"),
        ("gw1", "new", FIRST, "the card has this password"),
    ]:
        flags = ("--stolen", node, "--centre-username", user, *password_flags(operator, password))
        result = run_sluice("site", "init", site.directory, *flags, check=False)
        assert result.returncode == 2 and error in result.stderr
    stolen = (site.directory / "gw1.order.secret").read_text()
    flags = ("--stolen", "gw1", "--centre-username", "new", *password_flags(operator, "unused"))
    *_, restore, join = run_sluice("site", "init", site.directory, *flags).stdout.splitlines()
    assert "restore the backup" in restore and "`sudo sluice site join gw1.tar`" in join
    [kept_secret] = site.directory.glob("previous/*/gw1.order.secret")
    assert kept_secret.read_text() == stolen != (site.directory / "gw1.order.secret").read_text()


def test_a_second_theft_names_every_earlier_user_and_the_first_node(operator):
    site = new_site(operator)
    site.init("--nodes", "gw2=127.0.0.2,gw3=127.0.0.3")
    site.init("--stolen", "gw2", "--centre-username", "b", *password_flags(operator, "for b"))
    flags = ("--stolen", "gw3", "--centre-username", "c", *password_flags(operator, "for c"))
    result = run_sluice("site", "init", site.directory, *flags)
    assert all(f"the ACLs of {user} " in result.stdout for user in (SITE, "b"))
    assert "gw2 was stolen before" in result.stderr
    assert "install gw3.tar" in result.stdout and "backup" not in result.stdout


def test_a_password_arrives_beside_a_listener_for_future_cards(site):
    [gateway] = site.gateways
    keys = {"name": "plain", "protocol": "mqtt", "listen": f"{gateway.host}:1884"}
    listener = table("listener", keys | {"authentication": "sasl"})
    gateway.tables += listener
    restart(gateway)
    site.edit("settings.toml", "\n", "\n" + listener)
    change_password(site)
    restart(gateway)
    site.forwards()
    assert "not renewed: listener[plain]" in site.send()[1]


def test_a_new_key_before_the_signer_is_not_sent(site, operator, tmp_path):
    site.init("--fleet-key", f"{make_key(tmp_path / 'new.key')},{operator.public_keys[1]}")
    result = operator.run("join", site.directory, key=operator.spare, check=False)
    assert result.returncode == 2 and "retire it at once" in result.stderr
    operator.run("get", "site", SITE)


def test_a_new_user_waits_for_a_mirror_in_the_gateways_own_file(site, operator):
    [gateway] = site.gateways
    first = (site.directory / "mirror.toml").read_text()
    second = first.replace("headquarters", "alarms").replace("{site}.", "{site}.fast.")
    (gateway.etc / "conf.d/alarms.toml").write_text(second)
    restart(gateway)
    admit(operator.centre, "new", SECOND, SITE)
    site.init("--centre-username", "new", *password_flags(operator, SECOND))
    states, details = site.send()
    assert states == {"refused"} and "mirror alarms could no longer connect" in details
    assert operator.apply(SITE, first + second)[0] == "applied"
    wait_until(lambda: site.send() == ({"proven"}, ""), "the proof")
    assert gateway.cli("site", "export").stdout.count('sasl.username = "new"') == 2


def test_a_planned_move_is_no_loss(site, operator, tmp_path):
    [gateway] = site.gateways
    site.forwards()
    with Site(tmp_path / "new") as new_centre:
        admit(new_centre, SITE, FIRST, SITE)
        profile = operator.write("new-centre", f'brokers = "{new_centre.bootstrap}"')
        site.init(*centre_flags(new_centre))
        assert site.send("--new-centre", profile, "--first=1", "--watch=15s")[0] == {"proven"}
        operator.centre = new_centre
        site.readings.clear()
        site.forwards()
        assert not findings(gateway, "centre headquarters")
        new_centre.cli("topic", "delete", f"{SITE}.raw")
        site.readings.clear()
        site.forwards()
        wait_until(lambda: findings(gateway, "centre headquarters"), "the real loss")


def test_the_cluster_secret_waits_for_a_witness_that_is_off(operator):
    site = new_site(operator, count=2)
    site.add_witness()
    [witness] = site.witnesses
    first, second = site.gateways
    with site:
        first.cli("cluster", "health", "--wait")
        site.forwards()
        witness.kill()
        (site.directory / "cluster.secret").write_text("another secret for this cluster" * 2)
        site.init()
        assert site.send("--timeout", "40s")[0] == {"retrying"}
        wait_until(lambda: witness.host in "".join(findings(first, "renewal")), "the warning")
        restart(second)
        witness.spawn()
        for node in (first, second, witness):
            wait_until(lambda node=node: "stage=Complete" in node.log(), "the new secret")
        assert site.send()[0] == {"proven"}
        witness.kill()
        witness.spawn()
        in_image = second.root / second.data_dir.relative_to("/")
        in_image.parent.mkdir(parents=True)
        in_image.symlink_to(second.data_dir)
        second.stop()
        second.join(site.bundle(second))
        restart(second)
        first.cli("cluster", "health", "--wait")
        site.forwards()


def test_a_stolen_node_that_is_still_connected_is_shut_out(operator):
    site = new_site(operator, count=2)
    site.add_witness()
    [witness] = site.witnesses
    with site:
        site.gateways[0].cli("cluster", "health", "--wait")
        site.forwards()
        before = {gateway: gateway.log().count("node is down") for gateway in site.gateways}

        def lost_counts():
            return [gateway.log().count("node is down") - before[gateway] for gateway in before]

        site.init("--stolen", witness.name)
        assert site.send()[0] == {"proven"}
        wait_until(lambda: all(lost_counts()), "the end of the witness's links")
        site.forwards()
        assert lost_counts() == [1, 1]


def test_a_card_runs_the_module_of_its_bundle_and_a_renewal_leaves_it_out(operator):
    site = new_site(operator)
    # It is larger than a renewal may be.
    wanted = provide(site.directory, variant(1, 1 << 20))
    site.edit("settings.toml", '"1s"\n', '"1s"\n' + declaration(on="ingest"))
    with site:
        wait_until(lambda: running_hash(site.gateways[0]) == wanted, "the module")
        assert site.renew() == {"proven"}
