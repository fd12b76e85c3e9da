"""The guides on quiet sensors and on CSV."""

import re

PUBLISH = """
    mosquitto_pub -i pump -q 1 -t plant/pump/pressure -m '{"bar":2.4,"motor":{"rpm":1480}}'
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
    header, row = (gateway.home / "pump.csv").read_text().splitlines()
    assert header == "time_utc,topic,partition,offset,key,bar,motor.rpm"
    assert row.endswith(",mqtt,0,0,plant/pump/pressure,2.4,1480")
