"""The rule by which a quantity levels off."""

import pytest

from life.growth import grows


@pytest.mark.default
def test_steady_growth_differs_from_a_plateau_with_peaks():
    assert grows([100 + 2 * week for week in range(52)], margin=8)
    assert not grows([10 * min(week, 13) + week % 5 for week in range(52)], margin=8)
    assert not grows([100] * 50 + [900, 100], margin=8)
