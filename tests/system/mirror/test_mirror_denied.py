"""Apache Kafka denies a topic for a while, and the mirror asks with zero bytes of records."""

import os
import time

from confluent_kafka import admin

from support import wait_until
from support.kafka import Connection, Record, batch
from support.mirror import create_topic, status

AUTHORIZER = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found=true",
)


def allow(centre, operation):
    topic = (admin.ResourceType.TOPIC, "events", admin.ResourcePatternType.LITERAL)
    binding = admin.AclBinding(*topic, "User:*", "*", operation, admin.AclPermissionType.ALLOW)
    client = admin.AdminClient({"bootstrap.servers": centre.bootstrap})
    client.create_acls([binding])[binding].result()


def test_a_denied_batch_is_not_repeated_and_the_probes_store_nothing(mirrored):
    pair = mirrored("kafka", centre_settings=AUTHORIZER)
    gateway, centre, value = pair.gateway, pair.centre, os.urandom(200_000)
    for broker in (centre, gateway):
        create_topic(broker, "events", {}, partitions=1)
    allow(centre, admin.AclOperation.READ)
    with Connection(gateway.bootstrap) as kafka:
        kafka.produce("events", 0, batch([Record(None, value, int(time.time() * 1000))]))
    wait_until(lambda: "TOPIC_AUTHORIZATION_FAILED" in gateway.log(), "the denial")
    time.sleep(8)
    assert status(gateway)["month_bytes"] < 3 * len(value)
    allow(centre, admin.AclOperation.WRITE)
    wait_until(lambda: status(gateway)["records"] == 1, "the delivery")
    with Connection(centre.bootstrap) as kafka:
        assert [(one.offset, one.value) for one in kafka.read("events")] == [(0, value)]
