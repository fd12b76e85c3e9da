"""The image in real engines, the compose example, and the guide to containers."""

import contextlib
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import engines
import pytest
from engines import IMAGE

from support import wait_until
from support.command import binary
from support.guide import ROOT, blocks
from support.mirror_tables import completed

GUIDE = "docs/features/packages/run-in-a-container.md"
pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="container engines need root")


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    engines.install()
    given = os.environ.get("SLUICE_IMAGE")
    return Path(given) if given else engines.image_of(binary(), tmp_path_factory.mktemp("image"))


@pytest.fixture
def host(tmp_path, archive):
    with contextlib.closing(engines.Host(tmp_path)) as started:
        (started.home / archive.name).symlink_to(archive.resolve())
        yield started


@pytest.fixture
def docker(host):
    host.start_docker()
    host.run("docker load --input sluice-*.oci.tar")
    return host


def commands(heading):
    return [block.text for block in blocks(GUIDE, "sh", heading)]


def test_podman_and_containerd_load_the_archive(host):
    podman = "podman --storage-driver vfs --cgroup-manager cgroupfs"
    host.run(f"{podman} load --input sluice-*.oci.tar")
    assert host.run(f"{podman} inspect --format '{{{{.User}}}}' {IMAGE}") == "65532:65532\n"
    host.start_daemon("containerd", "ctr version")
    host.run("ctr images import --snapshotter native sluice-*.oci.tar")
    assert host.run("ctr images list --quiet") == f"{IMAGE}\n"


def test_one_index_has_both_architectures(host, archive, tmp_path):
    other = engines.image_of("/bin/true", tmp_path, "arm64")
    host.run(f"{ROOT}/cross/oci_index.py index.tar {archive} {other}")
    # skopeo verifies every digest that it copies.
    host.run("skopeo copy --all oci-archive:index.tar dir:copy")
    index = json.loads((host.home / "copy/manifest.json").read_text())
    assert [entry["platform"]["architecture"] for entry in index["manifests"]] == ["amd64", "arm64"]
    inspect = "skopeo --override-arch arm64 inspect oci-archive:index.tar"
    assert json.loads(host.run(inspect))["Architecture"] == "arm64"
    twice = host.attempt(f"{ROOT}/cross/oci_index.py index.tar {archive} {archive}")
    assert "different architectures" in twice.stderr


def test_the_example_forwards_every_reading_once_through_a_kill(docker):
    shutil.copytree(ROOT / "examples/compose", docker.home, dirs_exist_ok=True)
    (docker.home / "mosquitto.tar").write_bytes(engines.mosquitto_files())
    docker.run("docker import mosquitto.tar eclipse-mosquitto:2")
    start, read = commands("Try the example")
    docker.run(start)
    [expected] = blocks(GUIDE, "text", "Try the example")
    wait_until(lambda: docker.attempt(read).stdout == expected.text, "the first readings")
    for port in (9644, 9645):
        assert "<title>" in docker.run(f"curl -fsSL http://127.0.0.1:{port}/")
    docker.run("mosquitto_pub -h 127.0.0.1 -q 1 -t plant/boiler/count -m host")
    published = re.findall(r"(\S+):\d+->", docker.run("docker ps --format '{{.Ports}}'"))
    assert published == ["127.0.0.1"] * 4
    health = "docker inspect --format '{{.State.Health.Status}}' home_gateway_1"
    wait_until(lambda: docker.run(health) == "healthy\n", "the health check")
    assert docker.attempt(f"docker run --rm {IMAGE} doctor --ready").returncode == 1

    interrupt, count = commands("Interrupt it")
    docker.run(interrupt)

    def values(service, topic):
        consume = f"docker compose exec -T {service} sluice consume {topic} -e -f '%v\\n'"
        return docker.attempt(consume).stdout.split()

    before = len(wait_until(lambda: values("gateway", "mqtt"), "the gateway"))
    wait_until(lambda: len(values("gateway", "mqtt")) > before, "a reading after the kill")

    def counts_agree():
        counts = docker.attempt(count).stdout.split()
        return len(counts) == 2 and counts[0] == counts[1] != "0"

    wait_until(counts_agree, "the backlog")
    arrived = values("centre", "plant-7.mqtt")
    assert arrived == values("gateway", "mqtt")
    numbers = {int(value) for value in arrived if value != "host"}
    assert numbers == set(range(1, max(numbers) + 1)) and "host" in arrived
    docker.run(*commands("Remove the example"))
    assert docker.run("docker volume list --quiet") == ""


def test_a_bundle_is_installed_into_volumes_and_survives_its_container(docker):
    init = [binary(), "site", "init", "plant-7", "--nodes", "gw1"]
    subprocess.run(init, cwd=docker.home, check=True, capture_output=True)
    shutil.copy(docker.home / "plant-7/gw1.tar", docker.home)
    [install] = commands("Install a real gateway")
    docker.run(install)
    docker.run("""
        echo PASSWORD | docker exec -i sluice sluice user create boiler
        docker exec sluice sluice acl create --user boiler --allow write --mqtt 'plant/#'
        mosquitto_pub -h 127.0.0.1 -p 8883 --cafile plant-7/ca.pem --insecure -u boiler \
          -P PASSWORD -q 1 -t plant/boiler/temperature -m 21.5
        docker stop sluice && docker rm sluice
    """)
    docker.run(install[install.index("docker run --detach") :])
    assert docker.run("docker exec sluice sluice consume mqtt -e -f '%v'") == "21.5"


def test_the_remedies_for_a_mounted_secret_work(docker):
    docker.run("mkdir secrets; echo PASSWORD > secrets/centre")
    (docker.home / "mirror.toml").write_text(
        completed(
            '[[mirror]]\nname = "hq"\nbootstrap = "127.0.0.1:1"\nsecurity.protocol = "SASL_SSL"\n'
            'sasl.mechanism = "PLAIN"\nsasl.username = "plant-7"\n'
            'sasl.password.file = "/run/secrets/centre"\n'
        )
    )
    for is_kubernetes, mode in [(False, "644"), (False, "600"), (True, "644")]:
        docker.run(f"chgrp 0 secrets/centre; chmod {mode} secrets/centre")
        variable = "-e KUBERNETES_SERVICE_HOST=127.0.0.1" if is_kubernetes else ""
        check = f"""docker run --rm --network none {variable} -v $PWD/secrets:/run/secrets:ro \
            -v $PWD/mirror.toml:/etc/sluice/conf.d/mirror.toml:ro {IMAGE} config check"""
        error = docker.attempt(check).stderr
        pattern = r"defaultMode: (\d+)`.*fsGroup: (\d+)`" if is_kubernetes else "host, run `(.*)`"
        remedy = re.search(pattern, error)
        assert remedy, error
        if is_kubernetes:
            # The kubelet applies these two settings to the file.
            docker.run(f"chmod {remedy[1]} secrets/centre; chgrp {remedy[2]} secrets/centre")
        else:
            docker.run(remedy[1].replace("sudo ", "").replace("FILE", "secrets/centre"))
        docker.run(check)
