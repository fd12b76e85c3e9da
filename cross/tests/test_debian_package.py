"""The amd64 package and tarball under a real systemd. nspawn does not enforce MemoryMax."""

import re
import shutil

import pytest
from artifacts import TARGETS, artifact, run
from container import Container

from support import wait_until

pytestmark = pytest.mark.skipif("x86-64" not in TARGETS, reason="containers are x86-64")

CONSUME = "sluice consume sensors -o start -n 1"


@pytest.fixture
def fresh(tmp_path):
    with Container(tmp_path) as container:
        shutil.copy(artifact("x86-64", ".deb"), container.root / "srv/sluice.deb")
        yield container


@pytest.fixture
def installed(fresh):
    """The package is installed and has stored one record."""
    fresh.run("apt-get install -y /srv/sluice.deb")
    assert fresh.service("ActiveState") == "active", fresh.journal()
    fresh.run("sluice topic create sensors; echo first-record | sluice produce sensors")
    return fresh


def next_revision(container, tmp_path):
    """The same package with a higher version."""
    tree = tmp_path / "next"
    run("dpkg-deb", "--raw-extract", artifact("x86-64", ".deb"), tree)
    control = tree / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*", r"\g<0>.1", control.read_text()))
    run("dpkg-deb", "-Znone", "--build", tree, container.root / "srv/next.deb")
    return "/srv/next.deb"


def wait_for_restart(container, old_process):
    wait_until(
        lambda: (
            container.service("MainPID") not in ("0", old_process)
            and container.service("ActiveState") == "active"
        ),
        "the service to restart",
    )


def test_install_leaves_a_confined_service_that_starts_at_boot(installed):
    process = installed.service("MainPID")
    assert installed.run(f"ps -o user= -p {process}") == "sluice"
    status = installed.run(f"cat /proc/{process}/status")
    assert "Seccomp:\t2" in status and "CapBnd:\t0000000000000000" in status
    assert "io_uring" in installed.run(f"ls -l /proc/{process}/fd")
    assert installed.run("stat -c '%U:%G %a' /var/lib/sluice /etc/sluice/mqtt.passwords") == (
        "sluice:sluice 750\nroot:sluice 640"
    )
    installed.run("sluice config check; sluice doctor --ready; sluice status")
    assert re.search(
        r"(?m)^memory\b.*130.*/etc/sluice/sluice.toml", installed.run("sluice config show")
    )
    installed.reboot()
    assert installed.service("ActiveState") == "active"
    assert "first-record" in installed.run(CONSUME)


def test_upgrade_remove_and_purge_keep_the_records(installed, tmp_path):
    installed.run(
        "echo 'num.partitions = 3' >>/etc/sluice/sluice.toml\n"
        "echo secret | sluice mqtt password /etc/sluice/mqtt.passwords boiler"
    )
    settings = installed.run("cat /etc/sluice/sluice.toml /etc/sluice/mqtt.passwords")
    process = installed.service("MainPID")

    installed.run(f"apt-get install -y {next_revision(installed, tmp_path)}")
    assert installed.service("ActiveState") == "active"
    assert installed.service("MainPID") != process
    assert "first-record" in installed.run(CONSUME)
    assert installed.run("cat /etc/sluice/sluice.toml /etc/sluice/mqtt.passwords") == settings

    installed.run("apt-get remove -y sluice; test ! -e /usr/bin/sluice; ! pgrep -x sluice")
    assert installed.run("cat /etc/sluice/sluice.toml /etc/sluice/mqtt.passwords") == settings
    installed.run("rm /etc/sluice/sluice.toml; apt-get install -y /srv/next.deb")
    assert "first-record" in installed.run(CONSUME)

    assert "/var/lib/sluice were kept" in installed.run("apt-get purge -y sluice")
    assert installed.run("find /etc /usr -name '*sluice*'") == ""
    installed.run("apt-get install -y /srv/sluice.deb")
    assert "first-record" in installed.run(CONSUME)


def test_the_steps_of_the_install_guide_bring_a_record_to_the_remote_cluster(installed):
    installed.run("""
        systemd-run --unit remote -p Type=notify sluice start --config /dev/null \\
          --data-dir /srv/remote --memory 130M --kafka-listen 127.0.0.1:19092 \\
          --mqtt-listen off --admin-listen off
        echo secret | sluice mqtt password /etc/sluice/mqtt.passwords boiler
        cat >/etc/sluice/conf.d/site.toml <<END
mqtt.listen = "0.0.0.0:1883"
mqtt.password.file = "/etc/sluice/mqtt.passwords"
[[mirror]]
name = "headquarters"
bootstrap = ["127.0.0.1:19092"]
topics = ["mqtt"]
site = "plant-7"
target = "{site}.{topic}"
END
        sluice config check
        systemctl restart sluice
        mosquitto_pub -h 127.0.0.1 -u boiler -P secret -q 1 -t plant/boiler -m 21.5
    """)
    remote = "--brokers 127.0.0.1:19092"
    wait_until(lambda: "plant-7.mqtt" in installed.run(f"sluice topic list {remote}"), "the topic")
    assert "21.5" in installed.run(f"sluice consume plant-7.mqtt -o start -n 1 {remote}")

    process = installed.service("MainPID")
    installed.run("""
        echo changed | sluice mqtt password /etc/sluice/mqtt.passwords boiler
        systemctl reload sluice
    """)
    publish = "mosquitto_pub -h 127.0.0.1 -u boiler -q 1 -t plant/boiler -m 22 -P"
    wait_until(lambda: installed.attempt(f"{publish} changed").returncode == 0, "the new password")
    assert installed.attempt(f"{publish} secret").returncode != 0
    assert (installed.service("MainPID"), installed.service("NRestarts")) == (process, "0")


def test_the_service_recovers_from_a_kill_a_hang_and_a_bad_configuration(installed):
    process = installed.service("MainPID")
    installed.run(f"kill -KILL {process}")
    wait_for_restart(installed, process)

    installed.run("""
        mkdir /etc/systemd/system/sluice.service.d
        printf '[Service]\\nWatchdogSec=10\\nRestartSec=0.1\\n' \\
          >/etc/systemd/system/sluice.service.d/fast.conf
        systemctl daemon-reload
        systemctl restart sluice
    """)
    process = installed.service("MainPID")
    installed.run(f"kill -STOP {process}")
    wait_for_restart(installed, process)
    assert "Watchdog timeout" in installed.journal()

    installed.run("echo 'no.such.key = 1' >/etc/sluice/conf.d/bad.toml")
    process = installed.service("MainPID")
    assert installed.attempt("systemctl restart sluice").returncode != 0
    # By default systemd gives up after five starts.
    wait_until(lambda: int(installed.service("NRestarts")) > 10, "more than ten restarts")
    installed.run("rm /etc/sluice/conf.d/bad.toml")
    wait_for_restart(installed, process)
    assert "first-record" in installed.run(CONSUME)


def test_a_read_only_data_partition_leaves_a_service_that_says_why(installed):
    installed.run("""
        systemctl stop sluice
        mount --bind -o ro /var/lib/sluice /var/lib/sluice
        systemctl start sluice
    """)
    result = installed.attempt("sluice doctor --ready")
    assert result.returncode != 0 and "read-only" in (result.stdout + result.stderr).lower()
    assert installed.service("ActiveState") == "active"


@pytest.mark.parametrize("target", ["/data/sluice", "../../data/sluice"])
def test_the_data_directory_may_be_a_link_to_a_data_partition(installed, target):
    installed.run(f"""
        systemctl stop sluice
        mkdir /data /srv/partition
        mv /var/lib/sluice /srv/partition/
        chown -R 4711:4711 /srv/partition/sluice
        ln -s /etc/passwd /srv/partition/sluice/foreign
        ln -s {target} /var/lib/sluice
    """)
    # Records must not land below the mount point of a partition that is late.
    assert installed.attempt("systemctl start sluice").returncode != 0
    assert installed.run("ls -A /data") == ""
    installed.run("mount --bind /srv/partition /data")
    wait_for_restart(installed, "0")
    installed.run("echo second-record | sluice produce sensors")
    assert "first-record" in installed.run(CONSUME)
    assert installed.run("stat -c %U /etc/passwd") == "root"


def test_the_tarball_installs_the_same_service_under_usr_local(fresh):
    shutil.copy(artifact("x86-64", ".tar.gz"), fresh.root / "srv/sluice.tar.gz")
    fresh.run("""
        tar -C /usr/local --strip-components=1 -xf /srv/sluice.tar.gz
        systemd-sysusers
        install -D -m 644 /usr/local/share/doc/sluice/sluice.toml /etc/sluice/sluice.toml
        install -m 640 -g sluice /dev/null /etc/sluice/mqtt.passwords
        systemctl enable --now sluice
        sluice topic create sensors
        echo first-record | sluice produce sensors
    """)
    assert "first-record" in fresh.run(CONSUME)
