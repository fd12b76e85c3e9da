"""After a rollback, e69becd stores nothing around a built-in that it cannot run."""

from support import Broker, wait_until
from support.kafka import Connection, batch
from support.old_releases import old_binary
from support.producers import records_of
from support.transforms import deploy_builtin, is_stored

REQUEST_TIMED_OUT = 7


def test_the_release_without_built_ins_refuses_writes_and_says_why(tmp_path):
    with Broker(tmp_path) as gateway:
        gateway.cli("topic", "create", "raw")
        deploy_builtin(gateway, "private", "redact", "--var FIELDS=ssn -i raw --on ingest")
    gateway.program = old_binary("e69becd")
    with gateway:
        reason = "redact (needs release 0.2.0)"
        wait_until(lambda: reason in gateway.cli("transform", "list").stdout, "the fault")
        with Connection(gateway.bootstrap) as connection:
            refused = connection.try_produce("raw", 0, batch(records_of(['{"ssn":"secret"}'])))
        assert refused.error_code == REQUEST_TIMED_OUT
        assert not is_stored(gateway, "secret")
        gateway.tables = '[[transform]]\nname = "a"\nbuiltin = "keep"\ninput.topic = "a"\n'
        assert gateway.try_start() == 2 and "builtin" in gateway.log().splitlines()[-1]
