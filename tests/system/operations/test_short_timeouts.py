"""The variable with which tests shorten timeouts is validated, and logged when it is set."""

import pytest

from support import Broker

VARIABLE = "SLUICE_TEST_TIMEOUT_DIVISOR"


@pytest.mark.default
def test_shortened_timeouts_are_logged_and_a_bad_divisor_is_refused(tmp_path):
    with Broker(tmp_path) as broker:
        broker.stop()
        assert VARIABLE not in broker.log()

        broker.start(variables={VARIABLE: "5"})
        broker.stop()
        (line,) = (line for line in broker.log().splitlines() if VARIABLE in line)
        assert "WARN" in line and "timeouts are shortened" in line

        for value in ("0", "11", "fast"):
            assert broker.try_start(variables={VARIABLE: value}) == 2
            assert f"{VARIABLE}: a number from 1 to 10 is expected, not `{value}`" in broker.log()
