"""`sluice start --mirror-to` is the mirror of a new site, and says how the centre responds."""

import socket
import tomllib

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.site_settings import apply, export, origins, reload, reloadable

TARGET = "plant.mqtt"


def wait_for_line(gateway, text):
    wait_until(lambda: text in gateway.log(), text)


def wait_for_values(centre, expected):
    def values():
        return centre.cli("consume", TARGET, "-e", "-f", r"%v\n", check=False).stdout.split()

    wait_until(lambda: values() == expected, f"{expected} at the centre")


def gateway_to(directory, address, settings=None):
    gateway = Broker(directory / "gateway", settings)
    gateway.flags = ["--mirror-to", address, "--site", "plant"]
    return gateway


@pytest.mark.default
def test_readings_wait_for_the_centre_and_a_table_continues_where_the_flag_was(tmp_path):
    centre = Broker(tmp_path / "centre")
    with gateway_to(tmp_path, centre.bootstrap) as gateway:
        wait_for_line(gateway, f"the centre at {centre.bootstrap} did not answer")
        assert f"readings go to the topic {TARGET}\n" in gateway.log()
        gateway.cli("produce", "mqtt", stdin="1\n")
        gateway.stop()
        with centre:
            gateway.start()
            wait_for_line(gateway, f"The centre at {centre.bootstrap} answered.")
            wait_for_values(centre, ["1"])
            assert f"export SLUICE_BROKERS={gateway.bootstrap}\n" in gateway.log()
            gateway.tables = export(gateway).replace("[mqtt]\n", "")
            gateway.flags = []
            gateway.stop()
            gateway.start()
            gateway.cli("produce", "mqtt", stdin="2\n")
            wait_for_values(centre, ["1", "2"])


def test_it_has_the_keys_of_a_new_site_and_the_tools_know_it(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    run_sluice("site", "init", tmp_path / "site", "--nodes", "gw1", "--centre", address)
    [of_site] = tomllib.loads((tmp_path / "site/mirror.toml").read_text())["mirror"]
    of_site["site"] = "plant"
    with reloadable(gateway_to(tmp_path, f"SSL://{address}")) as gateway:
        assert reload(gateway) is None
        assert tomllib.loads(export(gateway)) == {"mqtt": {}, "mirror": [of_site]}
        assert origins(gateway)["mirror[headquarters].bootstrap"] == "flag --mirror-to"
        doctor = gateway.cli("doctor", check=False).stdout
        assert address in doctor and "have changed" not in doctor


def test_a_silent_centre_delays_no_client_and_the_topics_follow_the_rules(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with gateway_to(tmp_path, address, {"mqtt.rules": "hall/+/# -> hall.{1}"}) as gateway:
            gateway.cli("produce", "mqtt", stdin="1\n")
            wait_for_line(gateway, "did not answer")
            assert f"the topics plant.hall.*, {TARGET}\n" in gateway.log()


def test_a_centre_that_advertises_an_unreachable_address_has_not_answered(tmp_path):
    advertised = f"127.0.0.1:{free_port()}"
    with (
        Broker(tmp_path / "centre", {"kafka.advertise": advertised}) as centre,
        gateway_to(tmp_path, centre.bootstrap) as gateway,
    ):
        wait_for_line(gateway, f"did not answer: no broker that {centre.bootstrap} advertises")


def test_the_gateway_does_not_take_itself_for_the_centre(tmp_path):
    centre = Broker(tmp_path / "centre")
    gateway = gateway_to(tmp_path, centre.bootstrap)
    # As a Kafka on another machine that advertises localhost:9092.
    centre.settings["kafka.advertise"] = gateway.bootstrap
    with centre, gateway:
        wait_for_line(gateway, f"works: {gateway.bootstrap} is this gateway itself")


def test_the_start_says_if_applied_settings_override_the_flag(tmp_path):
    with gateway_to(tmp_path, f"127.0.0.1:{free_port()}") as gateway:
        apply(gateway, 'mqtt.rules = "a/# -> a"\n')
        gateway.stop()
        gateway.start()
        wait_for_line(gateway, "--mirror-to has no effect")


def test_the_key_in_a_file_is_reloaded(tmp_path):
    first, second = (f"127.0.0.1:{free_port()}" for _ in range(2))
    with reloadable(
        Broker(tmp_path, {"site.name": "plant"}, f'mirror.to = "{first}"\n')
    ) as gateway:
        gateway.tables = f'mirror.to = ["{first}", "{second}"]\n'
        assert reload(gateway) is None
        assert second in export(gateway) and "need a restart" not in gateway.log()
        assert "have changed" not in gateway.cli("doctor", check=False).stdout


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("", "HOST:PORT"),
        ("127.0.0.1:x", "port"),
        ("SASL_SSL://127.0.0.1:1", "sluice site init"),
        ("SSL://127.0.0.1:1,PLAINTEXT://127.0.0.1:2", "both"),
        ("ada:secret@127.0.0.1:1", "cannot contain a user name"),
        ("127.0.0.1:1", "already is a mirror headquarters"),
    ],
)
def test_an_unusable_value_is_one_error_that_names_the_flag(tmp_path, address, expected):
    gateway = gateway_to(tmp_path, address)
    gateway.tables = '[[mirror]]\nname = "headquarters"\nbootstrap = "127.0.0.1:2"\n'
    assert gateway.try_start() == 2
    [line] = gateway.log().splitlines()
    assert "flag --mirror-to" in line and expected in line and "secret" not in line
