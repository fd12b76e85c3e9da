"""What the commands say on a machine that has the package."""


def test_a_stopped_service_and_an_ignored_file_are_explained(machine):
    gateway = machine("gw1")
    gateway.run("""
        mkdir -p /etc/systemd/system /etc/sluice/conf.d
        touch /etc/systemd/system/sluice.service /etc/sluice/conf.d/mirror.conf
    """)
    assert "systemctl start sluice" in gateway.run("sluice topic list 2>&1 || true")
    assert "ignoring /etc/sluice/conf.d/mirror.conf" in gateway.run("sluice doctor || true")
