"""Copies of a gateway that claim the same site in a bucket."""

import os
import re
import shutil
import signal

from support import Broker, tiered, wait_until

HOURLY = {"tier.upload.interval": "1h"}


def snapshot(broker, directory, settings):
    """A broker on a copy of the running one's directory."""
    copy = Broker(directory, settings)
    broker.process.send_signal(signal.SIGSTOP)
    os.waitpid(broker.process.pid, os.WUNTRACED)
    shutil.copytree(broker.data_dir, copy.data_dir)
    broker.process.send_signal(signal.SIGCONT)
    return copy


def upload(broker, numbers, salt=""):
    tiered.fill(broker, "t", numbers, salt=salt)
    tiered.wait_until_evicted(broker, "t")


def fenced(broker):
    return wait_until(lambda: broker.admin_json("/tier")["fenced"], "the fencing")


def follow_advice(broker):
    broker.cli(*re.search(r"`sluice (tier claim.*?)`", fenced(broker))[1].split())
    wait_until(lambda: not broker.admin_json("/tier")["fenced"], "the end of the fencing")


def site_of(bucket, name="site"):
    return {key: one for key, one in bucket.objects.copy().items() if name in key.split("/")}
