"""The guides on quiet sensors and on CSV."""

import re

PUBLISH = """
    mosquitto_pub -i pump -q 1 -t plant/pump/pressure -m '{"bar":2.4}'
    mosquitto_pub -i boiler -q 1 -t plant/boiler/temperature -m 21.5
"""


def test_quiet_sensors(gateway):
    gateway.run(PUBLISH + "systemctl restart sluice")
    output = gateway.follow("quiet-sensors")
    assert re.match(r'TOPIC.*\nplant/pump/pressure .* pump \(offline\) +\{"bar":2.4', output)
    assert re.search(r"\nplant/\n  plant/boiler/temperature .* 21.5\n", output)
    assert re.search(r"\nPlot: http://127.0.0.1:9644/ui/records\?.*field=bar", output)


def test_export_csv(gateway):
    gateway.run(PUBLISH)
    gateway.follow("export-csv")
    gateway.run("""mosquitto_pub -q 1 -t plant/pump/pressure -m '{"motor":{"rpm":1480}}' """)
    header, _, row = gateway.run(
        "sluice consume mqtt --key plant/pump/pressure --output csv"
    ).splitlines()
    assert header.endswith(",bar,motor.rpm") and row.endswith(",,1480")
