"""`(hidden)` in an export stands for the exported value, and never for another one."""

import re
import shutil

import pytest

from support import Broker, wait_until
from support.old_releases import old_binary
from support.ordered_modules import declaration, provide, variant
from support.orders import Operator
from support.producers import deliver
from support.rules import findings
from support.site_settings import apply, export, refusal, reload, reloadable
from support.transforms import read, read_until

SITE = "plant-7"
TARGET = f"{SITE}.raw"
READING = '{"n":%d,"first":1,"second":2}'
COMMENT = re.compile(r" # revision \d.*")


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


def settings(operator, field):
    file = str(operator.directory / "site-files/private.wasm")
    return operator.mirror(SITE) + declaration(file=file, var_FIELDS=field)


@pytest.fixture
def gateway(operator):
    """Its files redact the field `first`. The operator has no module to send."""
    provide(operator.directory, variant(1))
    gateway = operator.gateway(SITE)
    gateway.settings["site.files.dir"] = str(operator.directory / "site-files")
    gateway.tables = settings(operator, "first")
    operator.directory = operator.directory / "operator"
    operator.directory.mkdir()
    with reloadable(gateway):
        wait_until(lambda: COMMENT.search(export(gateway)), "the comment")
        yield gateway


def with_field(text, field):
    return text.replace('"(hidden)"', f'"{field}"').replace('"first"', f'"{field}"')


def assert_redacts(gateway, operator, field):
    reading = READING % len(read(operator.centre, TARGET))
    deliver(gateway, "raw", [reading])
    read_until(operator.centre, TARGET, re.sub(rf'"{field}":\d', f'"{field}":null', reading))


def test_an_earlier_export_brings_its_value_back_or_is_refused(gateway, operator):
    of_files = export(gateway)
    apply(gateway, with_field(of_files, "second"))
    of_revision = export(gateway)
    assert '"(hidden)" # revision 1, id ' in of_revision and "second" not in of_revision
    apply(gateway, COMMENT.sub("", of_files))
    assert_redacts(gateway, operator, "second")
    assert operator.apply(SITE, of_files)[0] == "applied"
    assert_redacts(gateway, operator, "first")
    apply(gateway, of_revision)
    assert_redacts(gateway, operator, "second")
    for number in range(8):
        apply(gateway, with_field(of_files, f"field{number}"))
    assert "transform.var.FIELDS of transform private" in refusal(gateway, of_revision)


def test_an_edit_of_the_files_does_not_change_what_an_export_stands_for(gateway):
    earlier = export(gateway)
    gateway.tables = with_field(gateway.tables, "second")
    assert reload(gateway) is None
    assert "transform.var.FIELDS" in refusal(gateway, earlier)
    apply(gateway, export(gateway))


@pytest.mark.parametrize("field", ["first", "second"])
def test_a_new_card_without_a_copy_knows_only_the_value_of_its_files(gateway, operator, field):
    assert operator.apply(SITE, with_field(export(gateway), field), "--send-variables")[0]
    changed = export(gateway).replace("linger.ms = 10", "linger.ms = 20")
    assert operator.apply(SITE, changed)[0] == "applied"
    gateway.kill()
    shutil.rmtree(gateway.data_dir)
    gateway.start()
    if field == "second":
        deliver(gateway, "raw", [READING % 0])
        wait_until(lambda: "var.FIELDS" in "".join(findings(gateway, "orders")), "the warning")
        assert "records are held back" in findings(gateway, "orders")[0]
        assert not read(operator.centre, TARGET)
        text = with_field(changed, field)
        assert operator.apply(SITE, text, "--send-variables", "--overwrite")[0] == "applied"
    assert_redacts(gateway, operator, field)


def test_the_last_release_ignores_the_comment(gateway, operator):
    exported = export(gateway)
    gateway.stop()
    gateway.program = old_binary()
    gateway.start()
    apply(gateway, exported)
    assert_redacts(gateway, operator, "first")
