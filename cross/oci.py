#!/usr/bin/env python3
"""Writes an OCI image archive with a static binary. Needs no container engine and no base image."""

import argparse
import gzip
import hashlib
import io
import json
import os
import tarfile
from datetime import UTC, datetime
from pathlib import Path, PurePosixPath
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
MEDIA_TYPE = "application/vnd.oci.image."
# The conventional unprivileged user of images without a distribution.
USER_ID = 65532
DATA_DIRECTORY = "var/lib/sluice"
# Not the machine's bundle, which also holds the authorities that its administrator added.
AUTHORITIES = Path("/usr/share/ca-certificates/mozilla")
CONFIGURATION = f"""\
data.dir = "/{DATA_DIRECTORY}"
kafka.listen = "0.0.0.0:9092"
admin.listen = "0.0.0.0:9644"
"""


def archive(files: dict[str, bytes], mtime: int, empty_directories: tuple[str, ...] = ()) -> bytes:
    """A tar archive that depends on nothing but the arguments."""
    names = {*files, *empty_directories}
    names |= {str(parent) for name in names for parent in PurePosixPath(name).parents[:-1]}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for name in sorted(names):
            entry = tarfile.TarInfo(name)
            entry.mtime = mtime
            if name in files:
                entry.size = len(files[name])
                entry.mode = 0o755 if name.startswith("usr/bin/") else 0o644
                tar.addfile(entry, io.BytesIO(files[name]))
            else:
                entry.type = tarfile.DIRTYPE
                entry.mode = 0o1777 if name == "tmp" else 0o755
                entry.uid = entry.gid = USER_ID if name == DATA_DIRECTORY else 0
                tar.addfile(entry)
    return buffer.getvalue()


def root_file_system(stage: Path, mtime: int) -> bytes:
    authorities = [path.read_bytes().strip() + b"\n" for path in sorted(AUTHORITIES.iterdir())]
    notices = "share/doc/sluice/third-party-licenses.gz"
    files = {
        "usr/bin/sluice": (stage / "bin/sluice").read_bytes(),
        "usr/share/doc/sluice/LICENSE": (ROOT / "LICENSE").read_bytes(),
        f"usr/{notices}": (stage / notices).read_bytes(),
        "etc/sluice/sluice.toml": CONFIGURATION.encode(),
        "etc/passwd": f"sluice:x:{USER_ID}:{USER_ID}::/{DATA_DIRECTORY}:/sbin/nologin\n".encode(),
        "etc/group": f"sluice:x:{USER_ID}:\n".encode(),
        "etc/ssl/certs/ca-certificates.crt": b"".join(authorities),
    }
    return archive(files, mtime, (DATA_DIRECTORY, "etc/sluice/conf.d", "tmp"))


def image(stage: Path, architecture: str, version: str, mtime: int) -> bytes:
    files = {"oci-layout": b'{"imageLayoutVersion":"1.0.0"}'}

    def add_blob(kind: str, content: bytes) -> dict[str, Any]:
        digest = hashlib.sha256(content).hexdigest()
        files[f"blobs/sha256/{digest}"] = content
        return {"mediaType": MEDIA_TYPE + kind, "digest": f"sha256:{digest}", "size": len(content)}

    layer = root_file_system(stage, mtime)
    platform = {"architecture": architecture, "os": "linux"}
    config = {
        **platform,
        "created": datetime.fromtimestamp(mtime, UTC).isoformat(),
        "config": {
            "User": f"{USER_ID}:{USER_ID}",
            "Env": ["PATH=/usr/bin"],
            "Entrypoint": ["/usr/bin/sluice"],
            "Cmd": ["start"],
            "WorkingDir": f"/{DATA_DIRECTORY}",
            "Volumes": {f"/{DATA_DIRECTORY}": {}},
            "ExposedPorts": {"1883/tcp": {}, "9092/tcp": {}, "9644/tcp": {}},
            "Labels": {
                "org.opencontainers.image.title": "sluice",
                "org.opencontainers.image.version": version,
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": MEDIA_TYPE + "manifest.v1+json",
        "config": add_blob("config.v1+json", json.dumps(config).encode()),
        "layers": [add_blob("layer.v1.tar+gzip", gzip.compress(layer, mtime=0))],
    }
    name = f"localhost/sluice:{version}"
    descriptor = add_blob("manifest.v1+json", json.dumps(manifest).encode()) | {
        "platform": platform,
        # Podman reads the first annotation and containerd the second.
        "annotations": {
            "org.opencontainers.image.ref.name": name,
            "io.containerd.image.name": name,
        },
    }
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [descriptor]}).encode()
    return archive(files, mtime)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stage", type=Path, help="the tree that cross/build has staged")
    parser.add_argument("architecture", choices=["amd64", "arm64"])
    parser.add_argument("version")
    parser.add_argument("output", type=Path)
    arguments = parser.parse_args()
    mtime = int(os.environ["SOURCE_DATE_EPOCH"])
    content = image(arguments.stage, arguments.architecture, arguments.version, mtime)
    arguments.output.write_bytes(content)


if __name__ == "__main__":
    main()
