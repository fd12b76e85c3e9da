"""The fleet's pages show what became of each order, with real gateways and in a real browser."""

import contextlib
import os
import subprocess

import pytest
from playwright.sync_api import expect

from support import Broker, free_port, run_sluice, wait_until
from support.bundled_site import set_password
from support.command import binary, environment
from support.fleet_status import TOPIC, exporter
from support.ordered_modules import MISSING_MODULE, leave_order
from support.orders import Operator
from support.secure_centre import PASSWORD, centre_with_acls

SITES = ["plant-1", "plant-2", "plant-3"]


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


def group(page, title):
    return page.get_by_role("region", name=title).get_by_role("link")


def paste(command):
    """Runs a command of the page in a shell."""
    path = f"{binary().parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(["sh", "-c", command], env=environment() | {"PATH": path}, check=True)


def apply_to_all(operator, linger_ms, *flags):
    files = [operator.write(site, operator.mirror(site, linger_ms=linger_ms)) for site in SITES]
    operator.run("apply", *files, *flags, check=False)


def test_each_site_shows_whether_its_order_is_in_force_waits_or_was_refused(operator, page):
    port = free_port()
    with contextlib.ExitStack() as stack:
        gateways = [stack.enter_context(operator.gateway(site)) for site in SITES]
        stack.enter_context(exporter(operator.centre, port))
        page.goto(f"http://127.0.0.1:{port}/")
        expect(page.locator("h1")).to_have_text("All is well at 3 sites.")
        apply_to_all(operator, 20)
        expect(group(page, "Newest order")).to_have_text(["in force 3"])

        gateways[2].stop()
        apply_to_all(operator, 30, "--timeout=0s")
        expect(group(page, "Newest order")).to_have_text(["waiting 1", "in force 2"])
        expect(group(page, "Settings").locator("b")).to_have_text(["2", "1"])
        group(page, "Newest order").first.click()
        expect(page.locator("tbody tr")).to_contain_text(["newest: waiting"])
        page.get_by_role("link", name="plant-3").click()
        expect(page.locator(".verdict")).to_contain_text("waiting; the site has not responded")

        leave_order(operator, "plant-3", operator.mirror("plant-3") + MISSING_MODULE)
        gateways[2].start()
        expect(page.locator("h1")).to_have_text("plant-3 needs attention.")
        expect(page.locator(".verdict")).to_contain_text("refused; transform.file")
        expect(page.locator(".findings")).to_contain_text("missing.wasm")
        page.goto(f"http://127.0.0.1:{port}/")
        expect(group(page, "Problems")).to_have_text(["ordered settings warning 1"])
        expect(page.locator("tbody tr").first).to_contain_text("newest: refused")

        apply_to_all(operator, 40)
        expect(group(page, "Newest order")).to_have_text(["in force 3"])
        expect(page.locator("h1")).to_have_text("All is well at 3 sites.")


def test_the_page_at_apache_kafka_with_logins(tmp_path, page):
    """The sites use the plain listener. The page and its advice use TLS, SCRAM and ACLs."""
    with contextlib.ExitStack() as stack:
        centre = stack.enter_context(centre_with_acls(tmp_path / "centre"))
        operator = Operator(tmp_path, centre)
        set_password(centre, "owner", PASSWORD)
        profile = tmp_path / "the centre.toml"
        profile.write_text(
            f'brokers = "{centre.secure_bootstrap}"\nusername = "owner"\n'
            f'password-file = "{centre.password_file}"\ntls-ca = "{centre.files}/authority.pem"\n'
        )

        def allow(rights, topic):
            flags = ("--brokers", centre.bootstrap, "--user", "owner", "--topic", topic)
            run_sluice("acl", "create", *flags, "--allow", rights)

        for site in SITES:
            stack.enter_context(operator.gateway(site))
        wait_until(lambda: len(operator.status()) == len(SITES), "the status records")
        apply_to_all(operator, 20)
        allow("read,write", "plant-1.sluice-orders")
        allow("describe", "plant-2.sluice-orders")
        port = free_port()
        stack.enter_context(exporter(centre, port, "--profile", profile, "--key", operator.key))
        page.goto(f"http://127.0.0.1:{port}/")
        expect(page.locator("main .banner")).to_contain_text("TOPIC_AUTHORIZATION_FAILED")
        allow("read", TOPIC)
        expect(group(page, "Newest order")).to_have_text(["unknown 2", "in force 1"])

        assert (
            operator.apply("plant-3", operator.mirror("plant-3") + MISSING_MODULE)[0] == "refused"
        )
        expect(group(page, "Newest order")).to_have_text(["refused 1", "unknown 1", "in force 1"])
        allow("read", "plant-2.sluice-orders")

        operator.run("pause", "plant-1", "hq")
        page.goto(f"http://127.0.0.1:{port}/site?name=plant-1")
        expect(page.locator("main")).to_contain_text("an order has paused its mirror hq")
        command = page.locator(".findings code").first.inner_text()
        assert (
            command == f"sluice fleet resume plant-1 hq --key {operator.key} --profile '{profile}'"
        )
        paste(command)
        expect(page.locator("h1")).to_have_text("All is well at plant-1.")
        page.goto(f"http://127.0.0.1:{port}/")
        expect(group(page, "Newest order")).to_have_text(["refused 1", "in force 2"])
