"""The catalog says who has created partitions (format 1.69).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from record_directories import without_owner

from support.secure import Site
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "partition-creators.tar.xz"


def as_ada(site, *arguments, **options):
    login = ["--username", "ada", "--password-file", site.password_file]
    return site.cli(*arguments, "--brokers", site.address("scram"), *login, **options)


def record(directory):
    with Site(directory, {"shards": 1}) as site:
        site.add_user("ada")
        site.allow("ada", "create,alter", "--topic", "*")
        site.cli("topic", "create", "old", "-p", 4)
        as_ada(site, "topic", "create", "own", "-p", 2)
        as_ada(site, "topic", "alter", "old", "--partitions", 5)
        site.stop()
        with tarfile.open(ARCHIVE, "w:xz") as archive:
            archive.add(site.data_dir, "data", filter=without_owner)


def test_the_partitions_still_count_for_their_creator(tmp_path):
    unpack(ARCHIVE, tmp_path)
    with Site(tmp_path, {"shards": 1, "max.partitions.per.user": 3}) as site:
        refused = as_ada(site, "topic", "create", "more", check=False)
        assert "it has created 3 and 1 more" in refused.stdout + refused.stderr
