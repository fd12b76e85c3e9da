"""A mistake of the first day can be corrected, or gets a message that says what to do."""

import socket

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.secure import PASSWORD, Site, secret_file, table
from support.site_settings import reload, reloadable


def error_of(*arguments, stdin=""):
    return run_sluice(*arguments, stdin=stdin, check=False).stderr


def mirror(address, keys=None):
    return table("mirror", {"name": "hq", "bootstrap": address, **(keys or {})})


@pytest.mark.default
@pytest.mark.parametrize("others", ["", ",gw2,gw3"])
def test_a_corrected_name_does_not_become_another_node(tmp_path, others):
    site = tmp_path / "plant-7"
    (tmp_path / "etc").mkdir()
    join = ("site", "join", "--root", tmp_path)
    run_sluice("site", "init", site, "--nodes", "gw1" + others)
    run_sluice(*join, site / "gw1.tar")
    remedy = "--nodes pi --remove gw1"
    assert remedy in run_sluice("site", "init", site, "--nodes", "pi" + others).stderr
    assert remedy in error_of(*join, site / "pi.tar")
    assert not run_sluice("site", "init", site, *remedy.split()).stderr
    run_sluice(*join, site / "pi.tar")
    installed = (tmp_path / "etc/sluice/conf.d/10-site.toml").read_text()
    assert "gw1" not in installed and ("cluster.seeds" in installed) == bool(others)


def test_a_site_grows_and_shrinks_and_a_neighbours_bundle_is_replaced(tmp_path):
    site = tmp_path / "plant-7"
    (tmp_path / "etc").mkdir()
    join = ("site", "join", "--root", tmp_path)
    for nodes in ("gw1", "gw1,gw2"):
        assert not run_sluice("site", "init", site, "--nodes", nodes).stderr
        run_sluice(*join, site / "gw1.tar")
    assert f"{site}/gw1.tar, {site}/gw2.tar" in error_of(*join, site)
    run_sluice(*join, site / "gw2.tar")
    run_sluice("site", "init", site, "--remove", "gw1")
    run_sluice(*join, site / "gw2.tar")
    assert "cluster.seeds" in (tmp_path / "etc/sluice/conf.d/10-site.toml").read_text()


def test_only_names_that_were_never_given_together_become_one_gateway_again(tmp_path):
    for runs, is_cluster in [(["a", "b", "c"], False), (["a,b,c"], True)]:
        site = tmp_path / f"plant-{len(runs)}"
        notes = [run_sluice("site", "init", site, "--nodes", nodes).stderr for nodes in runs]
        assert ("--nodes c --remove a,b" in notes[-1]) != is_cluster
        run_sluice("site", "init", site, "--nodes=c", "--remove=a,b")
        assert (b"cluster.seeds" in (site / "c.tar").read_bytes()) == is_cluster


def test_a_rename_that_drops_the_address_says_so(tmp_path):
    init = ("site", "init", tmp_path / "plant")
    run_sluice(*init, "--nodes=a=10.0.0.1")
    assert not run_sluice(*init, "--nodes=b=10.0.0.1", "--remove=a").stderr
    assert "--nodes c=10.0.0.1" in run_sluice(*init, "--nodes=c", "--remove=b").stderr


def test_the_administrators_password_leaves_the_bundle_with_the_corrected_flag(tmp_path):
    with Site(tmp_path / "centre", {"super.users": "User:admin"}) as centre:
        centre.add_user("admin")
        site = tmp_path / "plant"
        flags = ("--centre", centre.address("sasl"), "--centre-ca", centre.authority)
        for flag in ("--centre-username", "--centre-admin"):
            run_sluice("site", "init", site, "--nodes=a", *flags, flag, "admin", stdin=PASSWORD)
            has_password = PASSWORD.encode() in (site / "a.tar").read_bytes()
            assert has_password == (flag == "--centre-username")


def test_a_user_that_no_listener_takes_draws_a_warning(tmp_path):
    passwords = tmp_path / "passwords"
    run_sluice("mqtt", "password", passwords, "boiler", stdin="secret\n")
    with_file = {"mqtt.password.file": str(passwords)}
    for broker, words in [
        (Broker(tmp_path / "open"), "no listener takes"),
        (Broker(tmp_path / "file", with_file), "sluice mqtt password"),
        (Site(tmp_path / "both", with_file), "connect to a [[listener]]"),
    ]:
        with broker:
            assert words in broker.cli("user", "create", "pump", stdin="secret\n").stderr


def test_only_an_acl_for_an_unknown_user_draws_a_warning(tmp_path):
    with Site(tmp_path) as site:
        assert not site.cli("user", "create", "pump", stdin="secret\n").stderr
        create = ("acl", "create", "--allow=read", "--topic=t", "--user")
        assert 'no user "pmup"' in site.cli(*create, "pmup").stderr
        for user in ("pump", "User:pump", "*"):
            assert not site.cli(*create, user).stderr
        [note] = site.cli(*create, "ANONYMOUS").stderr.splitlines()
        assert "do not bind ports without a login" in note


def test_the_name_of_the_site_can_be_given_and_corrected(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        settings = {"mirror.to": centre.bootstrap, "site.name": "nroth"}
        with reloadable(Broker(tmp_path / "gateway", settings)) as gateway:
            gateway.cli("produce", "mqtt", stdin="1\n")
            wait_until(lambda: "nroth.mqtt" in centre.cli("topic", "list").stdout, "the topic")
            gateway.settings["site.name"] = "north"
            assert reload(gateway) is None
            read = ("consume", "north.mqtt", "-e", "-f", "%v")
            wait_until(lambda: centre.cli(*read, check=False).stdout == "1", "the reading")
            assert "need a restart" not in gateway.log()


def test_localhost_works_over_ipv6_with_the_acls_of_its_other_address(tmp_path):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    site = Site(tmp_path)
    # Another program on one of these addresses does not prevent the start.
    with socket.create_server(("::1", site.ports["mqtt"]), family=socket.AF_INET6), site:
        socket.create_connection(("::1", site.mqtt_port)).close()
        run_sluice("site", "export", "--admin", f"[::1]:{site.admin_port}")
        site.add_user("pump")
        site.allow("pump", "describe", "--cluster", "--host", "127.0.0.1")
        login = ("--username=pump", "--password-file", site.password_file)
        brokers = ("--brokers", f"[::1]:{site.ports['sasl']}", "--tls-ca", site.authority)
        run_sluice("user", "list", *brokers, *login)
        site.stop()


def test_site_init_tries_the_centre_and_still_makes_the_bundles(tmp_path):
    with Site(tmp_path / "centre") as centre:
        centre.add_user("plant")
        init = ("site", "init", tmp_path / "plant", "--nodes=a", "--centre-ca", centre.authority)
        assert "add --centre-plaintext" in run_sluice(*init, "--centre", centre.bootstrap).stderr
        anonymous = run_sluice(*init, "--centre", centre.address("sasl"))
        assert "does it need --centre-username?" in anonymous.stderr
        wrong = run_sluice(*init, "--centre-username=plant", stdin="wrong\n")
        assert "the login of plant failed" in wrong.stderr
        right = run_sluice(*init, "--centre-username=plant", stdin=PASSWORD)
        assert "checked  the login of plant" in right.stdout and not right.stderr


def test_a_mechanism_that_is_not_offered_names_the_flag(tmp_path):
    with Site(tmp_path / "centre") as centre:
        token = secret_file(tmp_path / "token", "abc")
        brokers = ("--brokers", centre.address("sasl"), "--tls-ca", centre.authority)
        login = ("--sasl-mechanism=OAUTHBEARER", "--oauth-token-file", token)
        assert "choose with --sasl-mechanism" in error_of("topic", "list", *brokers, *login)


def test_a_centre_that_requires_a_login_or_tls_is_named(tmp_path):
    with Site(tmp_path / "centre") as centre:
        tls = {"security.protocol": "SSL", "ssl.ca.location": centre.authority}
        for words, keys in [("requires a login", tls), ("speaks TLS", {})]:
            with Broker(
                tmp_path / "gateway", tables=mirror(centre.address("sasl"), keys)
            ) as gateway:
                gateway.cli("produce", "mqtt", stdin="1\n")
                wait_until(lambda words=words: words in gateway.status_text(), words)
            doctor = run_sluice("doctor", "--config", gateway.config_file, check=False)
            assert words in " ".join(doctor.stdout.split())


def test_the_start_and_wrong_names_say_what_exists(tmp_path):
    tables = mirror(f"127.0.0.1:{free_port()}", {"target": "plant.{topic}"})
    with Broker(tmp_path, tables=tables) as gateway:
        assert "readings go to the topic plant.mqtt" in gateway.log()
        assert "only programs on this machine can connect" in gateway.log()
        for command, words in [
            ("mirror pause wrong", "the mirrors are: hq"),
            ("transform pause wrong", "there are no transforms"),
            ("fleet status", "name the centre with --brokers"),
            (f"topic list -b 127.0.0.1:{gateway.mqtt_port}", "MQTT"),
            ("stop", "systemctl stop sluice"),
            ("logs -f", "journalctl"),
            ("user add pump", "sluice user create"),
            ("acl create --allow publish", "write (publish)"),
        ]:
            assert words in gateway.cli(*command.split(), check=False).stderr, command
        assert "RENEWAL" not in gateway.cli("fleet", "status").stdout


def test_site_apply_names_the_key_that_is_at_fault(tmp_path):
    run_sluice("tls", "init", tmp_path / "tls")
    address = f"127.0.0.1:{free_port()}"
    login = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "plant",
        "sasl.password.file": secret_file(tmp_path / "password", PASSWORD),
    }
    tables = mirror(address, login | {"ssl.ca.location": tmp_path / "tls/ca.pem"})
    with Broker(tmp_path, tables=tables) as gateway:
        apply = ("site", "apply", "-", "--admin", gateway.admin_address)
        assert "ssl.ca.location is missing" in error_of(*apply, stdin=mirror(address, login))
        assert "mqtt.rules" in error_of(*apply, stdin=mirror(address, {"topics": "plant/#"}))
