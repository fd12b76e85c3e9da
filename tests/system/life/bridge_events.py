"""What the other MQTT broker and the owner do to a bridge."""

from life.deck import event
from life.events import linger
from life.plant import BRIDGE, TOPICS
from support.timeline import HOUR


@event("bridge")
def cloud_denies_everything(life, chance):
    """Its ACL is wrong. The messages wait, and arrive by themselves afterwards."""
    life.plant.cloud.is_allowed = lambda _topic: False
    with life.blocked(life.cloud):
        life.write(1)
        yield
        linger(life, chance)
    life.plant.cloud.is_allowed = lambda _topic: True
    # The budget for retries takes 3.5 hours to pay for 16 messages of each topic.
    life.pass_time(5 * HOUR)


@event("bridge", "clock")
def cloud_denies_one_topic(life, chance):
    """For hours, and not for the days after which its messages would be dead letters."""
    topic = chance.choice(TOPICS)
    life.plant.cloud.is_allowed = lambda name: name != f"plant/{topic}"
    with life.blocked(life.cloud, [topic]):
        life.step()
        life.pass_time(3 * HOUR)
        life.step()
    life.plant.cloud.is_allowed = lambda _topic: True
    life.retry(lambda: life.plant.cli("mqtt", "retry", BRIDGE), "the retry")
