"""A small ext4 file system in a file, whose power can be cut.

The cut is the ext4 shutdown ioctl with NOLOGFLUSH: from that moment nothing more reaches the file, neither
data nor journal, and every later write fails. What the next mount finds is what a power cut would leave.
Needs root and loop devices.
"""

import fcntl
import os
import pathlib
import struct
import subprocess
import time

EXT4_IOC_SHUTDOWN = 0x8004587D
GOING_FLAGS_NOLOGFLUSH = 2
UNMOUNT_ATTEMPTS = 100
# Runs a command in a mount namespace that does not keep the disks of other tests mounted.
UNSHARE_MOUNTS = ["unshare", "--mount", "--propagation", "slave"]


def run(*command):
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)


def why_not():
    """Why a loop disk cannot be made here; None if it can."""
    if os.geteuid() != 0:
        return "loop mounts need root"
    if not pathlib.Path("/dev/loop-control").exists():
        return "there is no /dev/loop-control"
    return None


class LoopDisk:
    """A file system of `megabytes` under `directory`, mounted at `.mount`."""

    def __init__(self, directory, megabytes, has_journal=True):
        self.image = pathlib.Path(directory) / "disk.img"
        # Whoever makes a mount namespace meanwhile, as `ip netns exec` does, gets a copy of every
        # mount. A copy that outlived ours would keep the file system that has lost its power, and
        # the next mount would be that one again. Below a shared mount, copies end with the original,
        # unless they were made private: see UNSHARE_MOUNTS.
        self.shared = pathlib.Path(directory) / "shared"
        self.mount = self.shared / "mount"
        self.mount.mkdir(parents=True)
        with open(self.image, "wb") as image:
            image.truncate(megabytes * 1024 * 1024)
        journal = "has_journal" if has_journal else "^has_journal"
        run("mkfs.ext4", "-q", "-F", "-O", journal,
            "-E", "lazy_itable_init=0,lazy_journal_init=0", str(self.image))
        self.is_mounted = False
        run("mount", "--bind", str(self.shared), str(self.shared))
        run("mount", "--make-shared", str(self.shared))
        self.attach()

    def attach(self):
        run("mount", "-o", "loop", str(self.image), str(self.mount))
        self.is_mounted = True
        self.has_power = True

    def cut_power(self):
        self.has_power = False
        descriptor = os.open(self.mount, os.O_RDONLY)
        try:
            flags = struct.pack("I", GOING_FLAGS_NOLOGFLUSH)
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, flags)
        finally:
            os.close(descriptor)

    def detach(self):
        """Unmounts. A killed broker's io_uring holds its files for a moment after the process is gone."""
        if not self.is_mounted:
            return
        for attempt in range(UNMOUNT_ATTEMPTS):
            try:
                run("umount", str(self.mount))
                break
            except subprocess.CalledProcessError:
                if attempt + 1 == UNMOUNT_ATTEMPTS:
                    raise
                time.sleep(0.1)
        self.is_mounted = False
        if not self.has_power:
            # Removing a mount point also unmounts its private copies in other namespaces.
            self.mount.rmdir()
            self.mount.mkdir()

    def remove(self):
        """Leaves nothing mounted."""
        self.detach()
        run("umount", str(self.shared))
