"""What the Python suites share with all others: see suite.py."""

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from suite import PATIENCE, REPLICAS, TIMED, bootstrap, eventually, fresh  # noqa: E402, F401
