"""The ordinary life of a site that runs from bundles, and that only its centre can reach."""

import json
import re
import shutil

from life.books import Account, Books, Violation, describe
from life.clients import Cursor, Sensors, number_of
from life.plant import METERS, ONE, THREE, WITNESSED, losses, warnings
from life.story import Story
from support import PATIENCE_SECONDS
from support.bundled_site import BundledSite, admit, password_flags, set_password
from support.guide import Shell, blocks
from support.orders import Operator
from support.relay import Relay
from support.timeline import Timeline

SITE = "plant-7"
GUIDE = "docs/features/credentials/renew-a-site.md"
ADMIN_PASSWORD = "password of admin"
GATEWAY_COUNTS = {ONE: 1, WITNESSED: 2, THREE: 3}
# This life skips no time, so other checks still show the recent stops of nodes.
CHECKS = ("orders", "renewal", "bundle", "mirror", "centre")


class FleetPlant(BundledSite):
    """`listener` is the centre's address for logins, and `admin` is a super user there."""

    def __init__(self, directory, layout, centre, listener, authority):
        self.shell = Shell(directory)
        self.timeline = Timeline(directory)
        self.listener = listener
        self.authority = authority
        self.user = SITE
        self.entrance = Relay(listener)
        self.proxy = None
        operator = Operator(self.shell.cwd, centre)
        operator.write("centre", f'brokers = "{centre.bootstrap}"')
        for name, key in zip(("fleet", "spare"), operator.public_keys, strict=True):
            (operator.directory / f"{name}.pub").write_text(key)
        set_password(centre, "admin", ADMIN_PASSWORD)
        admit(centre, SITE, "first", SITE)
        flags = ("--centre", self.entrance.bootstrap, "--centre-ca", authority)
        login = ("--centre-username", SITE, *password_flags(operator, "first"))
        super().__init__(operator, SITE, *flags, *login, count=GATEWAY_COUNTS[layout])
        self.callback(self.entrance.close)
        if layout == WITNESSED:
            self.add_witness()

    def live(self):
        return [gateway for gateway in self.gateways if gateway.is_running()]

    def check_running(self):
        for node in self.gateways + self.witnesses:
            node.assert_no_panic()

    def insert_new_card(self, gateway):
        shutil.rmtree(gateway.data_dir)
        shutil.rmtree(gateway.etc / "site")
        gateway.join(self.bundle(gateway))
        gateway.start()


class FleetLife(Story):
    def __init__(self, plant, patience_seconds=PATIENCE_SECONDS):
        super().__init__(plant, patience_seconds)
        self.books = Books()
        self._sensors = Sensors(plant, self.books, self.retry)
        # The second mirror has the login of the first, and exists only in the ordered settings.
        self._targets = {
            Account("mirror", name, [METERS]): Cursor(f"{SITE}.{infix}{METERS}", 0)
            for name, infix in (("headquarters", ""), ("second", "second."))
        }
        first = (plant.directory / "mirror.toml").read_text()
        second = first.replace("headquarters", "second").replace("{site}.", "{site}.second.")
        self._settings = first + re.sub(r"status\.interval.*\n", "", second)
        (plant.shell.cwd / "sites").mkdir()
        self._wait_until_whole()
        self.create_topic()
        self.check()

    def run(self, job, chance):
        self.log(job.__name__)
        job(self, chance)
        self.check()

    def create_topic(self):
        self.plant.gateways[0].cli("topic", "create", METERS, "--partitions", 1)

    def follow(self, heading, step=0, words=None):
        """Runs a block of the guide. It waits for no result, because a gateway may be off."""
        block = blocks(GUIDE, "sh", heading)[step].replaced(words or {})
        text = re.sub(r"(fleet (join|apply) .*)", r"\1 --timeout 0 || [ $? = 1 ]", block.text)
        self.plant.shell.run(text, stdin=ADMIN_PASSWORD + "\n")

    def renew(self, heading, step=0, words=None):
        """Makes bundles by a block of the guide, and sends them."""
        self.follow(heading, step, words)
        self.follow("Send the bundles")

    def wait_for(self, state):
        """Repeats `fleet join` until every gateway that is switched on has this state."""

        def attempt():
            command = ("join", self.plant.directory, "--output=json", "--timeout=1s")
            rows = json.loads(self.plant.operator.run(*command, check=False).stdout)
            states = {row["node"]: row["state"] for row in rows}
            assert all(states[gateway.name] == state for gateway in self.plant.live()), rows

        self.retry(attempt, f"the state {state}")

    def check(self):
        self._wait_until_whole()
        self._order_new_settings()
        self._sensors.write(METERS, 0)
        self.retry(self._check_readings, "the centre lacks readings", "unaccounted")
        self.books.check_justified(losses(self.plant.live()[0]))
        self.retry(self._check_verdict, "a warning outlasts its cause", "verdict")

    def _wait_until_whole(self):
        def attempt():
            for gateway in self.plant.gateways:
                cluster = gateway.admin_json("/cluster")
                assert len(cluster["members"]) == 3, cluster
                assert not cluster["health"]["restart_blockers"], cluster

        if len(self.plant.gateways) > 1:
            self.retry(attempt, "the cluster")

    def _order_new_settings(self):
        """The operator's file keeps the address and the login of the first bundle."""
        line = f"batch.bytes = {50_000 + self.books.next_number}\n"
        file = self.plant.operator.write(f"sites/{SITE}", self._settings + line)
        self.retry(lambda: self.plant.operator.run("apply", file), "an order")
        if line not in self.plant.gateways[0].cli("site", "export").stdout:
            raise Violation("flow: the ordered settings are not in force")

    def _check_readings(self):
        for account, cursor in self._targets.items():
            for record in cursor.read([self.plant.operator.centre]):
                if reading := self.books.readings.get(number_of(record.value)):
                    account.receive(reading)
            assert not self.books.missing(account), (account, describe(self.books.missing(account)))

    def _check_verdict(self):
        found = [warning for gateway in self.plant.live() for warning in warnings(gateway)]
        found = [warning for warning in found if warning.startswith(CHECKS)]
        assert not found, found
