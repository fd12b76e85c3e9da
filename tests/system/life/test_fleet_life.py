"""No change from the centre strands a site (docs/internals/testing.md#ordinary-operation)."""

import os
import random

import pytest

from life import fleet_jobs as jobs
from life.fleet import FleetLife, FleetPlant
from life.plant import LAYOUTS, ONE, WITNESSED
from support.secure import Site
from support.secure_centre import centre_with_acls

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")

SEED = int(os.environ.get("TEST_SEED") or random.SystemRandom().randrange(1 << 32))


@pytest.fixture
def centre(tmp_path):
    with Site(tmp_path / "centre", {"super.users": "User:admin"}) as broker:
        yield broker, broker.address("sasl"), broker.authority


def run_all_jobs(plant, layout):
    print(f"TEST_SEED={SEED}")
    chance = random.Random(f"{SEED} {layout}")
    drawn = jobs.JOBS + chance.choices(jobs.JOBS, k=2)
    chance.shuffle(drawn)
    with plant:
        life = FleetLife(plant)
        for job in drawn:
            life.run(job, chance)
        assert len(life.books.readings) > len(drawn)


@pytest.mark.default
def test_the_theft_of_a_single_gateway(tmp_path, centre):
    with FleetPlant(tmp_path, ONE, *centre) as plant:
        life = FleetLife(plant)
        life.run(jobs.theft, random.Random(1))
        assert life.books.readings


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_all_jobs_in_any_order(tmp_path, centre, layout):
    run_all_jobs(FleetPlant(tmp_path, layout, *centre), layout)


@pytest.mark.timeout(1800)
def test_all_jobs_with_apache_kafka(tmp_path):
    with centre_with_acls(tmp_path / "centre") as kafka:
        authority = kafka.files / "authority.pem"
        plant = FleetPlant(tmp_path, WITNESSED, kafka, kafka.secure_bootstrap, authority)
        run_all_jobs(plant, "Apache Kafka")
