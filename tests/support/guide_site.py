"""The sensor and the centre of the site that the guides describe."""

import re

from .machine import Machine


def publish(gateway: Machine, value: str, password: str = "PASSWORD") -> None:
    """Sends a reading of the sensor `boiler`."""
    gateway.run(f"""
        mosquitto_pub -h {gateway.name} -p 8883 --cafile /etc/sluice/site/ca.pem \
          -u boiler -P {password} -q 1 -t plant/boiler/temperature -m {value}
    """)


def arrives(machine: Machine, *values: str, topic: str = "plant-7.mqtt") -> None:
    """Waits until the topic has exactly these values."""
    lines = re.escape("".join(f"{value}\n" for value in values))
    machine.wait_for(rf"sluice consume {topic} -e -f '%v\n'", rf"\A{lines}\Z")
