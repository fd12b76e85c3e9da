"""A Sparkplug B edge node with pysparkplug's defaults. Each line of its input is a reading."""

import sys
import time

from pysparkplug import DataType, EdgeNode, Metric, get_current_timestamp


def count(value):
    return Metric(get_current_timestamp(), "count", DataType.INT32, value=value)


node = EdgeNode("plant", "line-1", [count(-1)])
node.connect("127.0.0.1")
# The library has no public way to wait for the birth, and refuses readings before it.
while not node._connected:
    time.sleep(0.1)
time.sleep(0.5)
for line in sys.stdin:
    node.update([count(int(line))])
