"""The amd64 package under a real systemd, with a network: features, and an upgraded cluster."""

import contextlib
import json
import shlex
import shutil
import subprocess

import features
import pytest
from artifacts import TARGETS, artifact, binary_of
from container import Container
from old_package import old_package

from support import wait_until
from support.network import CLIENTS, Network
from support.s3 import Bucket
from support.transforms import module

pytestmark = pytest.mark.skipif("x86-64" not in TARGETS, reason="containers are x86-64")


class Gateway(Container):
    """Has what `features` needs of a `Broker`."""

    def __init__(self, directory, network, index):
        directory.mkdir()
        super().__init__(directory, network.prefix(index))
        self.host = network.address(index)
        self.bootstrap = f"{self.host}:9092"
        self.data_dir = self.root / "var/lib/sluice"
        self.settings = {}
        shutil.copy(artifact("x86-64", ".deb"), self.root / "srv/new.deb")

    def cli(self, *arguments, check=True):
        command = shlex.join(["sluice", *map(str, arguments)])
        return subprocess.CompletedProcess(command, 0, self.run(command))

    def wait_for(self, script):
        """Repeats commands until they succeed."""
        with contextlib.suppress(TimeoutError):
            wait_until(lambda: self.attempt(script).returncode == 0, script)
        return self.run(script)


@pytest.fixture
def network():
    with contextlib.closing(Network(3)) as made:
        yield made


def test_the_optional_features_work_in_the_sandbox(network, tmp_path):
    with (
        Bucket(tmp_path, host=network.address(CLIENTS)) as bucket,
        Gateway(tmp_path / "gateway", network, 0) as gateway,
    ):
        shutil.copy(bucket.credentials_file, gateway.root / "srv/s3.credentials")
        gateway.run("apt-get install -y /srv/new.deb")
        gateway.run("install -m 640 -g sluice /srv/s3.credentials /etc/sluice/")
        gateway.settings = features.settings(gateway.host, bucket) | {
            "tier.credentials.file": "/etc/sluice/s3.credentials",
            "kafka.listen": "0.0.0.0:9092",
            "kafka.advertise": gateway.bootstrap,
        }
        lines = [f'"{key}" = {json.dumps(value)}\n' for key, value in gateway.settings.items()]
        (gateway.root / "etc/sluice/conf.d/site.toml").write_text("".join(lines))
        gateway.run("systemctl restart sluice")
        features.use_all(gateway)
        gateway.run("cd /srv; sluice support-bundle; sluice tier check")
        assert gateway.service("NRestarts") == "0"


def publish_over_tls(gateway, number):
    message = json.dumps({"n": number, "ssn": "secret"})
    gateway.run(
        f"mosquitto_pub -h {gateway.host} -p 8883 --cafile /etc/sluice/tls/ca.pem "
        f"-u boiler -P secret -q 2 -t plant/boiler -m {shlex.quote(message)}"
    )


def test_a_cluster_with_tls_and_a_transform_is_upgraded_from_the_last_release(network, tmp_path):
    seeds = ",".join(f"{network.address(index)}:33145" for index in range(3))
    with contextlib.ExitStack() as stack:
        gateways = [
            stack.enter_context(Gateway(tmp_path / f"gw{index}", network, index))
            for index in range(3)
        ]
        first = gateways[0]
        for one in gateways:
            shutil.copy(old_package(), one.root / "srv/old.deb")
            # The settings go into the packaged file, which dpkg must keep without a question.
            one.run(f"""
                apt-get install -y /srv/old.deb
                systemctl stop sluice
                rm -r /var/lib/sluice
                cd /etc/sluice
                echo the-secret-of-this-test | install -m 640 -g sluice /dev/stdin cluster.secret
                sluice tls init $PWD/tls --host {one.host} --listeners conf.d/tls.toml
                chgrp sluice tls tls/gateway.key; chmod g+rX tls tls/gateway.key
                cat >>sluice.toml <<END
cluster.seeds = "{seeds}"
cluster.secret.file = "/etc/sluice/cluster.secret"
kafka.listen = "0.0.0.0:9092"
kafka.advertise = "{one.bootstrap}"
END
                systemctl start --no-block sluice
            """)
        first.wait_for("[ $(sluice cluster members | grep -c :33145) = 3 ]; sluice cluster health")
        assert "0.8.0" in first.run("sluice --version")
        shutil.copy(module("redact"), first.root / "srv")
        first.run("""
            echo secret | sluice user create boiler
            sluice acl create --user boiler --allow write --mqtt 'plant/#'
            sluice topic create clean
        """)
        publish_over_tls(first, 0)
        first.run("""
            sluice transform deploy --name redact --file /srv/redact.wasm -i mqtt -o clean \\
              --from-offset start
        """)
        first.run("sluice consume clean --group billing -n 1")

        for number, one in enumerate(gateways, 1):
            configuration = one.run("cat /etc/sluice/sluice.toml")
            one.run("apt-get install -y /srv/new.deb")
            assert one.run("cat /etc/sluice/sluice.toml") == configuration
            one.run(f"cmp /proc/{one.service('MainPID')}/exe /usr/bin/sluice")
            assert (one.root / "usr/bin/sluice").read_bytes() == binary_of("x86-64")
            one.wait_for("sluice cluster health")
            publish_over_tls(one, number)

        first.wait_for(
            "sluice transform list | grep -q numbers || sluice transform deploy --name numbers "
            "--builtin keep --var FIELDS=n -i clean -o numbers --from-offset start"
        )
        first.reboot()
        first.wait_for("sluice cluster health")
        publish_over_tls(first, 4)

        def consume(arguments):
            output = first.run(f"sluice consume {arguments} -f '%v\\n'")
            return [json.loads(line) for line in output.splitlines()]

        assert consume("clean --group billing -n 4") == [{"n": n, "ssn": None} for n in range(1, 5)]
        assert consume("numbers -n 5") == [{"n": n} for n in range(5)]
        assert [one.service("NRestarts") for one in gateways] == ["0"] * 3


def test_only_the_owner_administers_a_site_in_the_sandbox(network, tmp_path):
    with Gateway(tmp_path / "gateway", network, 0) as gateway:
        gateway.run("apt-get install -y /srv/new.deb")
        gateway.run(f"cd /srv; sluice site init plant-7 --nodes gw1={gateway.host}")
        gateway.run("sluice site join /srv/plant-7/gw1.tar; useradd -G sluice member")
        assert gateway.run("stat -c '%a %U %G' /run/sluice/sluice.sock") == "660 sluice sluice"
        for user in ("root", "sluice", "member"):
            gateway.run(f"echo PASSWORD | runuser -u {user} sluice user create of-{user}")
        refused = gateway.attempt("echo PASSWORD | runuser -u nobody sluice user create eve")
        assert refused.returncode == 1 and "with sudo" in refused.stderr
