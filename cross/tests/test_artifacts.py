"""What cross/build writes, judged by other people's tools."""

import hashlib
import json
import re
import subprocess
import tarfile

import pytest
from artifacts import DIST, ROOT, TARGETS, artifact, binary_of, run
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

from support import PATIENCE_SECONDS, wait_until

ARCHITECTURES = {"aarch64": "arm64", "armv7": "armhf", "x86-64": "amd64"}
every_target = pytest.mark.parametrize("target", TARGETS)
static_targets = pytest.mark.parametrize("target", [one for one in TARGETS if one != "armv7"])


def unpack_image(target, directory):
    """The root file system and the configuration. skopeo verifies every digest."""
    source = f"oci-archive:{artifact(target, '.oci.tar')}"
    run("skopeo", "copy", source, f"dir:{directory}/blobs")
    root = directory / "root"
    root.mkdir()
    for layer in json.loads((directory / "blobs/manifest.json").read_text())["layers"]:
        run("tar", "-C", root, "-xf", directory / "blobs" / layer["digest"].split(":")[1])
    return root, json.loads(run("skopeo", "inspect", "--config", source))


@every_target
def test_the_checksums_cover_every_file(target):
    lines = run("sha256sum", "--check", "SHA256SUMS", cwd=DIST / target).splitlines()
    assert len(lines) == len(list((DIST / target).iterdir())) - 1 >= 3


@every_target
def test_lintian_finds_no_error(target):
    print(run("lintian", "--allow-root", "--fail-on", "error", artifact(target, ".deb")))


@every_target
def test_the_package_has_the_binary_its_manual_and_completions(target, tmp_path):
    package = artifact(target, ".deb")
    assert run("dpkg-deb", "--field", package, "Architecture").strip() == ARCHITECTURES[target]
    run("dpkg-deb", "--raw-extract", package, tmp_path / "tree")
    usr = tmp_path / "tree/usr"
    assert (usr / "bin/sluice").read_bytes() == binary_of(target)
    # A conffile can stop an unattended upgrade with a question.
    assert not (tmp_path / "tree/etc").exists()
    assert 'memory = "130M"' in (usr / "share/sluice/sluice.toml").read_text()
    assert "memory" in run("zcat", usr / "share/man/man1/sluice-start.1.gz")
    assert "Permission is hereby" in run("zcat", usr / "share/doc/sluice/third-party-licenses.gz")
    for name in ("sluice-alerts.yml", "sluice-dashboard.json"):
        assert "sluice_fleet_" in (usr / "share/sluice/monitoring" / name).read_text()
    for path in (
        "bash-completion/completions/sluice",
        "zsh/vendor-completions/_sluice",
        "fish/vendor_completions.d/sluice.fish",
    ):
        assert "doctor" in (usr / "share" / path).read_text()


@every_target
def test_the_linker_has_grouped_the_commonly_used_functions(target, tmp_path):
    """The build goes on if its linker script is refused or matches nothing."""
    (tmp_path / "sluice").write_bytes(binary_of(target))
    rows = [line.split() for line in run("size", "-A", tmp_path / "sluice").splitlines()]
    sizes = {row[0]: int(row[1]) for row in rows if row and row[0].startswith(".text")}
    assert sizes[".text.common"] > sizes[".text"] / 10


@every_target
def test_the_sbom_is_valid_and_describes_the_binary(target):
    text = artifact(target, ".cdx.json").read_text()
    assert JsonStrictValidator(SchemaVersion.V1_5).validate_str(text) is None
    bill = json.loads(text)
    [checksum] = bill["metadata"]["component"]["hashes"]
    assert checksum["content"] == hashlib.sha256(binary_of(target)).hexdigest()
    names = {component["name"] for component in bill["components"]}
    assert {"monoio", "ring", "zstd-sys"} <= names
    assert not {"rdkafka", "serde_derive", "windows-sys"} & names


@pytest.mark.parametrize("target", [one for one in TARGETS if one != "x86-64"])
def test_an_arm_binary_is_aligned_for_large_pages(target, tmp_path):
    (tmp_path / "sluice").write_bytes(binary_of(target))
    lines = run("readelf", "--program-headers", "--wide", tmp_path / "sluice").splitlines()
    assert {line.split()[-1] for line in lines if " LOAD " in line} == {"0x10000"}


@static_targets
def test_the_image_holds_the_static_binary(target, tmp_path):
    root, config = unpack_image(target, tmp_path)
    assert config["architecture"] == ARCHITECTURES[target]
    assert (root / "usr/bin/sluice").read_bytes() == binary_of(target)
    assert "INTERP" not in run("readelf", "--program-headers", root / "usr/bin/sluice")


@pytest.mark.skipif("x86-64" not in TARGETS, reason="containers are x86-64")
def test_the_image_runs_as_its_user(tmp_path):
    root, image = unpack_image("x86-64", tmp_path)
    config = image["config"]
    # In network and mount namespaces of its own, as under a container engine.
    (root / "proc").mkdir()
    command = ["unshare", "--net", "--mount", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh"]
    command += ["unshare", f"--mount-proc={root}/proc", "chroot", f"--userspec={config['User']}"]
    with subprocess.Popen([*command, root, *config["Entrypoint"], *config["Cmd"]]) as broker:
        try:
            client = ["nsenter", "--net", f"--target={broker.pid}", root / "usr/bin/sluice"]
            wait_until((root / "var/lib/sluice/sluice.meta").exists, "the data directory")
            run(*client, "doctor", "--ready", "--wait", "2m")
            run(*client, "topic", "create", "sensors")
            assert "sensors" in run(*client, "topic", "list")
        finally:
            broker.terminate()
        assert broker.wait(PATIENCE_SECONDS) == 0


@every_target
def test_the_tarball_has_the_files_that_the_yocto_recipe_installs(target):
    [recipe] = (ROOT / "yocto").rglob("sluice-bin_*.bb")
    wanted = set(re.findall(r'\$\{S\}/([^\s"]+)', recipe.read_text()))
    with tarfile.open(artifact(target, ".tar.gz")) as tar:
        present = {name.partition("/")[2] for name in tar.getnames()}
    assert wanted and wanted <= present
