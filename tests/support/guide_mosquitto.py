"""The Mosquitto that the guide moves to Sluice, and the broker at the other end of its bridge."""

from .guide import blocks
from .installed import require
from .machine import Machine

_ACLS = """
topic read public/#
topic write guest/#
topic deny guest/closed
user scada
topic #
user boiler
topic read public/#
pattern write plant/%u/#
pattern read cmd/%u/#
pattern write status/%c
"""
# What installing Mosquitto's package does.
_PACKAGE = """
    getent passwd mosquitto > /dev/null || useradd --system --no-log-init --user-group mosquitto
    mkdir -p /etc/mosquitto/certs /etc/mosquitto/conf.d
"""
_SITE = """
    install -d -o mosquitto /var/lib/mosquitto
    cd /etc/mosquitto
    install -o mosquitto -m 600 ~/tls/gateway.pem certs/server.crt
    install -o mosquitto -m 600 ~/tls/gateway.key certs/server.key
    mosquitto_passwd -b -c passwd boiler PASSWORD
    mosquitto_passwd -H sha512 -b passwd scada PASSWORD
    chown mosquitto passwd acl
    mv /run/bin/systemctl /run/bin/systemctl-sluice
"""
_SYSTEMCTL = """
case "$*" in
  "enable --now mosquitto")
    mosquitto -c /etc/mosquitto/mosquitto.conf >> ~/mosquitto.log 2>&1 &
    echo $! > /run/mosquitto.pid ;;
  "disable --now mosquitto")
    kill "$(cat /run/mosquitto.pid)"
    while [ -e "/proc/$(cat /run/mosquitto.pid)/exe" ]; do sleep 0.1; done ;;
  "disable --now sluice") systemctl-sluice stop sluice ;;
  *) exec systemctl-sluice "$@" ;;
esac
"""
_CLOUD = """
    cd /etc/mosquitto
    mosquitto_passwd -b -c passwd plant-7 PASSWORD
    chown mosquitto passwd
    printf 'listener 1883\\npassword_file /etc/mosquitto/passwd\\n' > mosquitto.conf
    mosquitto -d -c mosquitto.conf
"""
AT_CLOUD = "-u plant-7 -P PASSWORD -q 1"


def start_mosquitto(gateway: Machine, cloud: Machine) -> None:
    """Starts both brokers. The gateway's certificate and key must be in its directory `tls`."""
    require("mosquitto", "mosquitto_passwd")
    for machine in (gateway, cloud):
        machine.run(_PACKAGE)
    cloud.run(_CLOUD)
    [settings] = blocks("docs/features/mqtt-brokers/from-mosquitto.md", "conf")
    gateway.path("/etc/mosquitto/acl").write_text(_ACLS)
    gateway.path("/etc/mosquitto/mosquitto.conf").write_text(settings.text)
    gateway.run(_SITE)
    gateway.provide("systemctl", _SYSTEMCTL)
    gateway.run("systemctl enable --now mosquitto")
    state = f"mosquitto_sub {AT_CLOUD} -t '$SYS/broker/connection/plant-7/state' -C 1 -W 1"
    cloud.wait_for(state, "^1")
