"""The mirror is pointed at another centre, and back."""

from life.deck import event
from life.plant import MIRROR, TOPICS, Machine


@event(alone=True)
def other_centre(life, chance):
    """The verdict must say what the new one lacks. The old one then gets the rest, once."""
    plant, table = life.plant, ("mirror", MIRROR)
    usual, directory = plant.tables[table], plant.directory / f"centre-{chance.getrandbits(32)}"
    life.step()
    # What has expired on the gateway can never reach the new centre.
    for place, end in life.ends().items():
        life.books.permit("centre_lost", "mirror", *place, range(end))
    with (
        Machine(plant.timeline, directory, {}) as other,
        life.blocked(life.centre, TOPICS, is_reported=False),
    ):
        plant.tables[table] = usual | {"bootstrap": other.bootstrap}
        plant.restart()
        life.step()
        life.expect_warning(f"mirror replay {MIRROR}", "the new centre lacks the history")
        plant.tables[table] = usual
        plant.restart()
    life.step()
