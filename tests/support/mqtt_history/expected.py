"""Faults that the broker still has. A run may show them, but need not."""

from .checker import Kind

EXPECTED_VIOLATIONS = {
    Kind.MISSED_REACTION,
    Kind.MISSED_LATER_PUBLISH,
    Kind.MISSED_TOPIC_HEADER,
    Kind.MISSED_AFTER_RETAINED,
    Kind.RETAINED_BACKWARDS,
    Kind.RETAINED_STALE,
    Kind.RETAINED_STALE_ON_FULL_DISK,
    Kind.BLOCKED_BY_FULL_DISK,
    Kind.REPEATED_AFTER_RECONNECT,
    Kind.REPEATED_AFTER_STOP,
    "LONG_READ_AFTER_CRASH",
}
