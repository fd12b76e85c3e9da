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
                entry.mode = 0o755 if files[name].startswith(b"\x7fELF") else 0o644
                tar.addfile(entry, io.BytesIO(files[name]))
            else:
                entry.type = tarfile.DIRTYPE
                entry.mode = 0o1777 if name == "tmp" else 0o755
                entry.uid = entry.gid = USER_ID if name == DATA_DIRECTORY else 0
                tar.addfile(entry)
    return buffer.getvalue()


def root_files(stage: Path) -> dict[str, bytes]:
    authorities = [path.read_bytes().strip() + b"\n" for path in sorted(AUTHORITIES.iterdir())]
    notices = "share/doc/sluice/third-party-licenses.gz"
    return {
        "usr/bin/sluice": (stage / "bin/sluice").read_bytes(),
        "usr/share/doc/sluice/LICENSE": (ROOT / "LICENSE").read_bytes(),
        f"usr/{notices}": (stage / notices).read_bytes(),
        "etc/sluice/sluice.toml": CONFIGURATION.encode(),
        "etc/passwd": f"sluice:x:{USER_ID}:{USER_ID}::/{DATA_DIRECTORY}:/sbin/nologin\n".encode(),
        "etc/group": f"sluice:x:{USER_ID}:\n".encode(),
        "etc/ssl/certs/ca-certificates.crt": b"".join(authorities),
    }


def add_blob(files: dict[str, bytes], kind: str, content: bytes) -> dict[str, Any]:
    """Adds a blob to the files of an archive, and returns its descriptor."""
    digest = hashlib.sha256(content).hexdigest()
    files[f"blobs/sha256/{digest}"] = content
    return {"mediaType": MEDIA_TYPE + kind, "digest": f"sha256:{digest}", "size": len(content)}


def blob_path(descriptor: dict[str, Any]) -> str:
    return "blobs/" + str(descriptor["digest"]).replace(":", "/")


def image(root: dict[str, bytes], architecture: str, version: str, mtime: int) -> bytes:
    files = {"oci-layout": b'{"imageLayoutVersion":"1.0.0"}'}
    layer = archive(root, mtime, (DATA_DIRECTORY, "etc/sluice/conf.d", "tmp"))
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
    config_blob = add_blob(files, "config.v1+json", json.dumps(config).encode())
    layer_blob = add_blob(files, "layer.v1.tar+gzip", gzip.compress(layer, mtime=0))
    manifest = {
        "schemaVersion": 2,
        "mediaType": MEDIA_TYPE + "manifest.v1+json",
        "config": config_blob,
        "layers": [layer_blob],
    }
    name = f"localhost/sluice:{version}"
    descriptor = add_blob(files, "manifest.v1+json", json.dumps(manifest).encode()) | {
        "platform": platform,
        # Podman reads the first annotation and containerd the second.
        "annotations": {
            "org.opencontainers.image.ref.name": name,
            "io.containerd.image.name": name,
        },
    }
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [descriptor]}).encode()
    # Docker's classic image store reads only this file.
    entry = {
        "Config": blob_path(config_blob),
        "Layers": [blob_path(layer_blob)],
        "RepoTags": [name],
    }
    files["manifest.json"] = json.dumps([entry]).encode()
    return archive(files, mtime)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stage", type=Path, help="the tree that cross/build has staged")
    parser.add_argument("architecture", choices=["amd64", "arm64"])
    parser.add_argument("version")
    parser.add_argument("output", type=Path)
    arguments = parser.parse_args()
    mtime = int(os.environ["SOURCE_DATE_EPOCH"])
    content = image(root_files(arguments.stage), arguments.architecture, arguments.version, mtime)
    arguments.output.write_bytes(content)


if __name__ == "__main__":
    main()
