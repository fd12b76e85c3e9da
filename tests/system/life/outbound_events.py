"""What a plant's network does to outgoing connections."""

from life.deck import event
from support.timeline import MINUTE


@event("mirror")
def nat_forgets(life, _chance):
    """The open connections to the centre carry nothing more, and nobody closes them."""
    life.write(1)
    life.plant.uplink.forget()
    life.write(1)
    life.pass_time(5 * MINUTE)
