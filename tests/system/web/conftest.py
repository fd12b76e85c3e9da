"""Fixtures of the tests of the web page."""

import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

from support import PATIENCE_SECONDS, Broker
from support.installed import require

# The browser resolves no name but this one, which stands for a web site that rebinds its name.
RESOLVER = "MAP rebound.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"


@pytest.fixture
def broker(tmp_path):
    """A gateway with two shards that samples its history every second."""
    gateway = Broker(tmp_path / "gateway", {"shards": 2})
    gateway.start(variables={"SLUICE_TEST_TIMEOUT_DIVISOR": "10"})
    yield gateway
    gateway.__exit__()


@pytest.fixture
def page(monkeypatch):
    """A tab of Debian's Chromium. An error of a script or a violated policy fails the test."""
    require("chromium")
    chromium = shutil.which("chromium")
    # Chromium does not start if the path of its socket below this directory is long.
    monkeypatch.delenv("TMPDIR", raising=False)
    patience_ms = PATIENCE_SECONDS * 1000
    expect.set_options(timeout=patience_ms)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=chromium, args=[f"--host-resolver-rules={RESOLVER}"]
        )
        tab = browser.new_page()
        tab.set_default_timeout(patience_ms)
        errors = []
        tab.on("pageerror", lambda error: errors.append(str(error)))
        tab.on("console", lambda line: "Security Policy" in line.text and errors.append(line.text))
        yield tab
        browser.close()
    assert not errors
