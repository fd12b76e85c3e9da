"""`sluice mirror retry` reports exactly the dead letters that it sends."""

from support import Broker, stored, wait_until
from support.site_settings import apply

SITE = """[[mirror]]
name = "hq"
bootstrap = "{}"
site = "plant"
target = "{{topic}}"
compression = "none"
linger.ms = 0

[[transform]]
name = "private"
builtin = "redact"
on = "mirror"
mirror = "hq"
input.topic = "mqtt"
var.FIELDS = "operator"
"""


def values(broker, topic):
    return broker.cli("consume", topic, "-e", "-f", "%v\n", check=False).stdout.split()


def test_the_letters_of_transforms_and_clients_are_not_queued(tmp_path):
    with Broker(tmp_path / "centre") as centre, Broker(tmp_path / "gateway") as gateway:
        centre.cli("topic", "create", "images", "-c", "max.message.bytes=1000")
        apply(gateway, SITE.format(centre.bootstrap))
        stored.publish(gateway, "pump/state", "ON:manual")
        stored.publish(gateway, "pump/bar", "2.4")
        gateway.cli("topic", "create", "images", "images.dead-letter")
        gateway.cli("produce", "images.dead-letter", stdin="of\na\nclient\n")
        gateway.cli("produce", "images", stdin="x" * 2000)
        wait_until(lambda: values(centre, "mqtt") == ["2.4"], "the accepted reading")
        wait_until(lambda: stored.mirror_status(gateway, "hq")["dead_letters"], "the rejection")
        centre.cli("topic", "alter", "images", "--set", "max.message.bytes=9000")

        queued = gateway.cli("mirror", "retry", "hq").stdout.split()
        assert queued == ["TOPIC", "QUEUED", "images.dead-letter", "1"]
        wait_until(lambda: values(centre, "images") == ["x" * 2000], "the retry")
        assert "private" not in centre.cli("topic", "list").stdout

        assert "sluice mirror replay" in gateway.cli("mirror", "retry", "hq").stderr
        apply(gateway, SITE.format(centre.bootstrap) + 'var.NOT_JSON = "pass"\n')
        gateway.cli("mirror", "replay", "hq", "--topic", "mqtt", "--from", "start")
        wait_until(lambda: "ON:manual" in values(centre, "mqtt"), "the replay")
