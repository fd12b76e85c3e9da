"""What the commands say on a machine that has the package."""


def test_a_stopped_service_and_an_ignored_file_are_explained(machine):
    gateway = machine("gw1")
    gateway.run("""
        mkdir -p /etc/systemd/system /etc/sluice/conf.d
        touch /etc/systemd/system/sluice.service /etc/sluice/conf.d/mirror.conf
    """)
    assert "systemctl start sluice" in gateway.run("sluice topic list 2>&1 || true")
    assert "ignoring /etc/sluice/conf.d/mirror.conf" in gateway.run("sluice doctor || true")


def test_the_owner_keeps_the_commands_once_the_admin_port_is_open(site):
    site.run("sed -i 's/^#admin/admin/' /etc/sluice/sluice.toml; systemctl restart sluice")
    assert "without a login" in site.run("curl -s http://127.0.0.1:9644/mqtt/topics")
    for user in ("root", "sluice"):
        site.wait_for(f"cd /; HOME=/ setpriv --reuid {user} sluice mqtt topics", "21.5")
    nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups"
    assert "with sudo" in site.attempt(f"cd /; HOME=/ {nobody} sluice mqtt topics").stderr
