"""The README's tour on free ports, without root. tests/system/guides uses the default ports."""

import shlex
import subprocess

import pytest

from support.broker import Broker
from support.broker_process import free_port
from support.command import binary, environment
from support.guide import Shell, blocks
from support.guide_output import compare
from support.installed import require
from support.waiting import wait_until


@pytest.mark.default
@pytest.mark.promise
def test_a_reading_of_the_tour_reaches_the_centre(tmp_path):
    require("mosquitto_pub")
    shell = Shell(tmp_path)
    mqtt_port = free_port()
    listeners = {
        "SLUICE_KAFKA_LISTEN": f"127.0.0.1:{free_port()}",
        "SLUICE_MQTT_LISTEN": f"127.0.0.1:{mqtt_port}",
        "SLUICE_ADMIN_LISTEN": f"127.0.0.1:{free_port()}",
    }
    banner = tmp_path / "banner"
    start, publish, read = blocks("README.md", "sh", "A short tour")
    with Broker(tmp_path / "centre") as centre, banner.open("w") as output:
        words = {"kafka.example.com:9092": centre.bootstrap}
        _, *arguments = shlex.split(start.replaced(words).text)
        gateway = subprocess.Popen(
            [binary(), *arguments], cwd=shell.cwd, env=environment(listeners), stdout=output
        )
        try:
            wait_until(lambda: "answered" in banner.read_text(), "the centre's response")
            topic = "lab-1.mqtt"
            compare(start.text, start.replaced(words).output, banner.read_text())
            shell.run(f"{publish.text.strip()} -p {mqtt_port}")
            wait_until(lambda: centre.cli("consume", topic, "-e", check=False).stdout, "a record")
            compare(read.text, read.output, shell.run(read.replaced(words).text).stdout)
        finally:
            gateway.kill()
            gateway.wait()
