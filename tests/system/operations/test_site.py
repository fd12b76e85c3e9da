"""`site init`, and `site join` into a directory. cross/tests/test_guides.py has real services."""

import io
import os
import re
import subprocess
import tarfile
import tomllib

import pytest

from support import free_port, run_sluice
from support.transforms import module

pytestmark = pytest.mark.default

# `site init` tries the centre, and only warns if nothing listens there.
CENTRE = ("--centre", f"127.0.0.1:{free_port()}")


@pytest.fixture
def site(tmp_path):
    return tmp_path / "plant-7"


@pytest.fixture
def root(tmp_path):
    (tmp_path / "root/etc").mkdir(parents=True)
    (tmp_path / "root/etc/group").write_text(f"sluice:x:{os.getgid()}:\n")
    return tmp_path / "root"


def bundle(site, node):
    with tarfile.open(site / f"{node}.tar") as archive:
        return {one.name: archive.extractfile(one).read().decode() for one in archive}


def seeds(site, node):
    return tomllib.loads(bundle(site, node)["conf.d/10-site.toml"])["cluster"]["seeds"]


def tree(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def assert_refused(arguments, cause, directory):
    before = tree(directory)
    result = run_sluice("site", *arguments, check=False)
    assert (result.returncode, len(result.stderr.splitlines())) == (2, 1), result.stderr
    assert cause in result.stderr
    assert tree(directory) == before


def test_each_gateway_gets_its_own_certificate_and_the_witness_only_the_secret(site):
    nodes = "gw1=10.0.0.1+gw1.plant.example,gw2=fd00::2"
    run_sluice("site", "init", site, "--nodes", nodes, "--witness", "panel", *CENTRE)
    first, second, witness = (bundle(site, name) for name in ("gw1", "gw2", "panel"))

    def is_valid(files, *name):
        command = ["openssl", "verify", "-CAfile", site / "ca.pem", "-purpose", "sslserver", *name]
        pem = files["site/gateway.pem"].encode()
        return subprocess.run(command, input=pem, capture_output=True).returncode == 0

    for name in (("-verify_hostname", "gw1.plant.example"), ("-verify_ip", "10.0.0.1")):
        assert is_valid(first, *name) and not is_valid(second, *name)
    assert is_valid(second, "-verify_hostname", "gw2", "-verify_ip", "fd00::2")
    assert len({files["site/cluster.secret"] for files in (first, second, witness)}) == 1
    assert seeds(site, "panel") == "10.0.0.1:33145,[fd00::2]:33145,panel:33145"
    assert not any("PRIVATE KEY" in text or "mirror" in text for text in witness.values())
    assert (site / "ca.key").read_text() not in first.values()
    assert [path.name for path in (site, *site.iterdir()) if path.stat().st_mode & 0o77] == [
        "ca.pem"
    ]


def test_a_later_run_changes_only_what_it_names(site):
    login = ("--centre-username", "plant")
    run_sluice("site", "init", site, "--nodes", "a=10.0.0.1,b", *CENTRE, *login, stdin="secret\n")
    before = bundle(site, "a")
    (site / "settings.toml").write_text('storage.bytes.max = "8G"\n')
    run_sluice("site", "init", site, "--nodes", "c,a", "--remove", "b")
    after = bundle(site, "c")
    for name in ("cluster.secret", "ca.pem", "centre.password"):
        assert after[f"site/{name}"] == before[f"site/{name}"]
    assert after["conf.d/10-site-mirror.toml"] == before["conf.d/10-site-mirror.toml"]
    assert "8G" in after["conf.d/10-site-settings.toml"]
    assert seeds(site, "c") == "10.0.0.1:33145,c:33145"
    assert not (site / "b.tar").exists()

    (site / "settings.toml").write_text("no.such.key = 1\n")
    assert_refused(("init", site), f"{site}/settings.toml line 1", site)
    (site / "cluster.secret").unlink()
    assert_refused(("init", site), "cluster.secret is missing", site)


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ("", "at least one gateway"),
        ("--nodes a,A", "a is named twice"),
        ("--nodes a,,b", "invalid value"),
        ("--nodes ../a", "invalid value"),
        ("--nodes a:9093", "without a port"),
        ("--nodes a=0.0.0.0", "cannot connect"),
        ("--nodes a=10.0.0.1,b=10.0.0.1", "two nodes have the address"),
        ("--nodes a,localhost", "loopback"),
        ("--nodes a --witness b", "needs two gateways"),
        ("--nodes a --remove b", "no node b"),
        (f"--nodes {','.join('abcdefghijklmno')}", "at most 14"),
        ("--nodes a --centre-username u", "no mirror yet"),
        ("--nodes a --centre k:1 --centre-password-file /dev/null", "no user name"),
        ("--nodes a --centre kafka", "port is missing"),
        ("--nodes a --centre k:1 --centre-ca /dev/null", "--centre-ca"),
        ("--nodes a --centre k:1 --centre-username u", "password at the centre is empty"),
    ],
)
def test_init_refuses_before_it_writes(site, tmp_path, flags, cause):
    assert_refused(("init", site, *flags.split()), cause, tmp_path)
    assert not site.exists()


def test_join_sets_modes_whatever_the_umask_and_removes_what_a_later_bundle_lacks(site, root):
    run_sluice("site", "init", site, "--nodes", "a,b", *CENTRE)
    umask = os.umask(0o077)
    try:
        run_sluice("site", "join", "-", "--root", root, stdin=(site / "a.tar").read_text())
    finally:
        os.umask(umask)
    modes = {path.name: path.stat().st_mode & 0o777 for path in (root / "etc/sluice").rglob("*")}
    assert modes == {
        **dict.fromkeys(["site", "conf.d"], 0o755),
        **dict.fromkeys(["cluster.secret", "order.secret", "gateway.key"], 0o640),
        **dict.fromkeys(["node.json", "installation", "ca.pem", "gateway.pem"], 0o644),
        **dict.fromkeys(["10-site.toml", "10-site-mirror.toml"], 0o644),
    }
    (site / "mirror.toml").unlink()
    run_sluice("site", "init", site)
    run_sluice("site", "join", site / "a.tar", "--root", root)
    assert [path.name for path in (root / "etc/sluice/conf.d").iterdir()] == ["10-site.toml"]


def test_join_refuses_before_it_writes(site, root, tmp_path):
    run_sluice("site", "init", site, "--nodes", "a,b", *CENTRE)
    run_sluice("site", "join", site / "a.tar", "--root", root)
    good, file = (site / "a.tar").read_bytes(), tmp_path / "bundle.tar"
    join = ("join", file, "--root", root)
    foreign = io.BytesIO()
    with tarfile.open(fileobj=foreign, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("../elsewhere"))
    for content, cause in [
        (b"", "incomplete"),
        (good[: len(good) // 2], "incomplete"),
        (good.replace(b"b:33145", b"c:33145"), "incomplete"),
        (foreign.getvalue(), "`../elsewhere`"),
    ]:
        file.write_bytes(content)
        assert_refused(join, cause, tmp_path)

    file.write_bytes(good)
    other = root / "etc/sluice/conf.d/mine.toml"
    for text, cause in [
        ('[[mirror]]\nname = "headquarters"\nbootstrap = "k:1"', "mine.toml"),
        ('cluster.seeds = "x,y"', "sets cluster.seeds"),
    ]:
        other.write_text(text)
        assert_refused(join, cause, tmp_path)
    other.unlink()

    run_sluice("site", "init", tmp_path / "plant-8", "--nodes", "a,b")
    join = ("join", tmp_path / "plant-8/a.tar", "--root", root)
    assert_refused(join, "secret of another site", tmp_path)
    run_sluice("site", *join, "--force")


def test_each_flag_of_the_centre_changes_only_its_own_key(site, tmp_path):
    login = ("--centre-username", "plant", "--centre-sasl-mechanism", "PLAIN")
    run_sluice("site", "init", site, "--nodes", "a", *CENTRE, *login, stdin="first\n")
    other = '[[mirror]]\nname = "lab"\nbootstrap = "lab.test:1"\n'
    text = (site / "mirror.toml").read_text().replace("sasl.username", '"sasl.username"')
    (site / "mirror.toml").write_text(f'{text}topics = [\n"x", # ours\n]\n{other}')
    run_sluice("site", "init", site)
    (password := tmp_path / "password").touch(0o600)
    password.write_text("second")

    def changes(*flags):
        """The keys of the mirror and the other files that differ afterwards."""
        states = [bundle(site, "a")]
        run_sluice("site", "init", site, *flags, stdin="second\n")
        states.append(bundle(site, "a"))
        before, after = (one.pop("conf.d/10-site-mirror.toml") for one in states)
        assert after.endswith(other)
        lines = set(before.splitlines()) ^ set(after.splitlines())
        files = {name for name, _ in states[0].items() ^ states[1].items()}
        # Every bundle has a new serial.
        files -= {"site/checksum", "site/node.json"}
        return {line.split(" = ")[0] for line in lines} | files

    assert changes("--centre-password-file", password) == {"site/centre.password"}
    assert changes("--centre", f"127.0.0.1:{free_port()}") == {"bootstrap"}
    assert changes("--centre-username", "other") == {'"sasl.username"'}
    assert changes("--centre-ca", site / "ca.pem") == {"ssl.ca.location", "site/centre-ca.pem"}
    assert changes("--centre-plaintext") == {"ssl.ca.location", "security.protocol"}
    assert changes() == {"site/gateway.pem", "site/gateway.key"}


def test_a_new_site_reports_to_the_fleet_and_bounds_its_disk_unless_told_otherwise(site, root):
    def limits():
        run_sluice("site", "init", site, "--nodes", "a", *CENTRE)
        run_sluice("site", "join", site / "a.tar", "--root", root)
        text = "".join(path.read_text() for path in root.rglob("*.toml"))
        assert 'status.interval = "5m"' in text
        return re.findall(r'storage.bytes.max = "(.*)"', text)

    assert limits() == ["auto"]
    for file in (site / "settings.toml", root / "etc/sluice/sluice.toml"):
        file.write_text('storage.bytes.max = "off"\n')
        assert limits() == ["off"]
        file.unlink()
    # As release 0.2.0 wrote it.
    plan = '{"format":1,"name":"plant-7","gateways":["a"],"witness":null,"cluster":false}'
    (site / "site.json").write_text(plan)
    assert limits() == []


def test_a_bundle_carries_the_modules_that_its_settings_name(site, root):
    run_sluice("site", "init", site, "--nodes", "gw1")
    contents, installed = module("identity").read_bytes(), "/etc/sluice/site-files/filters/a.wasm"
    settings = (
        f'[[transform]]\nname = "a"\nfile = "{installed}"\non = "ingest"\ninput.topic = "t"\n'
    )
    (site / "settings.toml").write_text(settings)
    join = ["join", site / "gw1.tar", "--root", root]
    assert f"the bundles lack {installed}" in run_sluice("site", "init", site).stderr
    assert f"this machine lacks {installed}" in run_sluice("site", *join).stderr

    (site / "site-files/filters").mkdir(parents=True)
    (site / "site-files/filters/a.wasm").write_bytes(contents[: len(contents) // 2])
    refused = run_sluice("site", "init", site, check=False)
    assert refused.returncode != 0 and "filters/a.wasm" in refused.stderr
    (site / "site-files/filters/a.wasm").write_bytes(contents)
    (site / "site-files/unnamed.password").write_text("secret")
    assert "lack" not in run_sluice("site", "init", site).stderr
    whole = (site / "gw1.tar").read_bytes()
    (site / "gw1.tar").write_bytes(whole.replace(contents, contents[:-1] + b"x"))
    assert_refused(join, "incomplete", root)
    (site / "gw1.tar").write_bytes(whole)
    assert "lack" not in run_sluice("site", *join).stderr
    assert tree(root / "etc/sluice/site-files") == {root / installed[1:]: contents}
