"""The README's tour and docs/start/site.md, with a Sluice as the centre."""

import re
import shutil

import pytest

from support.guide import blocks, guides
from support.guide_site import arrives, give_analyst_tools
from support.guide_start import (
    ALLOW,
    AUTHORITIES,
    CREATE_USER,
    INIT,
    JOIN,
    PAGE,
    PUBLISH,
    READ,
    STEPS,
    install,
    set_up_one_gateway,
    take_the_tour,
)


@pytest.fixture
def laptop(machine, empty_centre):
    """It trusts the centre, which has only its administrator."""
    empty_centre.run("sluice user create admin")
    booted = machine("gw4")
    shutil.copy(empty_centre.path(AUTHORITIES), booted.path(AUTHORITIES))
    return booted


@pytest.fixture
def open_centre(machine):
    """It has neither TLS nor logins."""
    booted = machine("kafka.example.com")
    booted.run("""
        echo 'kafka.listen = "0.0.0.0:9092"' > /etc/sluice/conf.d/open.toml
        systemctl start sluice
    """)
    return booted


def test_the_tour_of_the_readme_with_the_default_ports(machine, open_centre):
    take_the_tour(machine("gw1"))
    arrives(open_centre, "21.5", topic="lab-1.mqtt")


@pytest.mark.usefixtures("open_centre")
def test_a_site_is_set_up_and_read_at_a_centre_without_logins(gateway):
    init, read = blocks(PAGE, "sh", "A centre without logins")
    gateway.follow_blocks([init, JOIN, CREATE_USER, ALLOW])
    address = gateway.run("getent hosts gw1").split()[0]
    gateway.step(PUBLISH.replaced({"gw1": address}))
    gateway.wait_for(read.text, READ.output)

    give_analyst_tools(gateway)
    *_, table, program, query = blocks(guides()["read-at-the-centre"], "sh")
    gateway.step(table)
    gateway.run(
        re.sub(r" +(security_protocol|sasl_).*\n", "", program.text.replace("9093", "9092"))
    )
    gateway.step(query)


def test_the_tour_reaches_a_centre_with_tls(machine):
    centre, gateway = machine("kafka.example.com"), machine("gw1")
    centre.run("""
        cd /etc/sluice
        sluice tls init /etc/sluice/tls --listeners conf.d/tls.toml
        sed -i 's/"sasl"/"none"/' conf.d/tls.toml
        systemctl start sluice
    """)
    shutil.copy(centre.path("/etc/sluice/tls/ca.pem"), gateway.path(AUTHORITIES))
    flags = "--site lab-1 --mirror-to SSL://kafka.example.com:9093"
    gateway.run(f"sluice start {flags} > started 2> log &")
    gateway.wait_for("cat started log", "The centre at kafka.example.com:9093 answered")
    publish, read = gateway.run("grep -A2 Try: started").splitlines()[1:]
    gateway.run(publish)
    gateway.wait_for(read, '"value":"21.5"')


@pytest.mark.default
def test_one_gateway_takes_seven_commands(machine, empty_centre):
    commands = [command for step in STEPS for command in step.commands()]
    assert len(commands) <= 7
    assert not re.search(r"[;&|`]|\$\(", "".join(commands))
    set_up_one_gateway(machine("gw1"), empty_centre)


def test_three_gateways(machine, laptop, empty_centre):
    laptop.step(*blocks("docs/features/cluster/several-gateways.md", "sh", "Three gateways"))
    gateways = [machine(name) for name in ("gw1", "gw2", "gw3")]
    for gateway in gateways:
        (gateway.home / "plant-7").symlink_to(laptop.home / "plant-7")
        install(gateway, empty_centre)
        gateway.step(JOIN.replaced({"gw1": gateway.name}))
    for gateway in gateways:
        gateway.run("sluice doctor --ready --wait 1m")
    for step in (CREATE_USER, ALLOW, PUBLISH.replaced({"gw1": "gw2"}), READ):
        gateways[0].step(step)


def test_a_witness_gets_a_bundle(laptop):
    laptop.follow("several-gateways", "Two gateways and a witness")


def test_the_site_gets_the_rights_of_the_guide_and_no_secret_of_the_administrator(centre):
    centre.run(INIT.text.replace("plant-7", "plant-9"))
    by_guide = centre.run("sluice acl list --user plant-7")
    assert centre.run("sluice acl list --user plant-9") == by_guide.replace("plant-7", "plant-9")
    assert centre.attempt("grep -r PASSWORD plant-9").returncode == 1


def test_a_second_site_of_the_same_name_does_not_lock_the_first_out(laptop):
    laptop.step(INIT)
    second = laptop.attempt(f"mkdir other; cd other; {INIT.text}")
    assert second.returncode == 1 and "already has a user plant-7" in second.stderr
    assert laptop.run("ls other") == ""
    assert "exists   user plant-7" in laptop.run(INIT.text)
    laptop.run(f"cd other; {INIT.text.strip()} --centre-password-file ../plant-7/centre.password")


def test_a_site_gets_no_rights_on_the_topics_of_others(laptop, empty_centre):
    empty_centre.run("""
        sluice topic create billing.invoices berlin.hall2.sluice-orders
        sluice acl create --user analyst --allow read --topic berlin. --prefixed
    """)
    laptop.run(INIT.text.replace("plant-7", "berlin.hall2"))
    before = empty_centre.run("sluice user list; sluice acl list")
    for name, expected in [
        ("berlin", "the user berlin.hall2 owns"),
        ("berlin.hall2.line1", "the user berlin.hall2 owns"),
        ("billing", "the topic billing.invoices"),
    ]:
        result = laptop.attempt(INIT.text.replace("plant-7", name))
        assert result.returncode == 1 and expected in result.stderr
    assert empty_centre.run("sluice user list; sluice acl list") == before
    empty_centre.run("sluice topic create berlin.hall2.mqtt")
    for name in ("berlin.hall2", "berlin.hall20"):
        laptop.run(INIT.text.replace("plant-7", name))


def test_a_failed_login_changes_nothing_and_names_the_flag_that_helps(laptop, empty_centre):
    laptop.run("sluice tls init other")
    for flags, password, expected in [
        ("", "wrong", "SASL_AUTHENTICATION_FAILED"),
        ("", "", "password is empty"),
        ("--centre-ca other/ca.pem", "PASSWORD", "--centre-ca"),
        ("--centre-plaintext", "PASSWORD", "leave out --centre-plaintext"),
        ("--centre-sasl-mechanism PLAIN", "PASSWORD", "--centre-username"),
        ("--centre-username '*'", "PASSWORD", "every user"),
        ("--centre-username admin", "PASSWORD", "already has a user admin"),
    ]:
        result = laptop.attempt(f"{INIT.text.strip()} {flags}", password)
        assert result.returncode != 0 and expected in result.stderr, result.stderr
        assert not (laptop.home / "plant-7").exists()
    assert "plant-7" not in empty_centre.run("sluice user list; sluice acl list")


def test_a_second_run_completes_the_centre_with_the_stored_settings(laptop, empty_centre):
    empty_centre.run("""
        sluice user create junior
        sluice acl create --user junior --allow alter --cluster
    """)
    laptop.run(f"mv {AUTHORITIES} private.pem")
    init = INIT.text.strip().replace("admin admin", "admin junior")
    first = laptop.attempt(f"{init} --centre-ca private.pem")
    assert first.returncode == 1 and "topic sluice-fleet" in first.stderr
    printed = laptop.run("rm private.pem; sluice site init plant-7 --centre-admin admin")
    assert "exists   user plant-7" in printed and "created  topic sluice-fleet" in printed
    assert "LogAppendTime" in empty_centre.run("sluice topic describe sluice-fleet")
