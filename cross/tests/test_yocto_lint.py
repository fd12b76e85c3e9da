"""The checks of the Yocto layer that need no bitbake."""

import json
import sys
from pathlib import Path

from artifacts import ROOT, run

TOOLS = Path(sys.executable).parent
LAYER = ROOT / "yocto/meta-sluice"


def test_oelint_finds_nothing():
    files = [*LAYER.rglob("*.bb"), LAYER / "conf/layer.conf"]
    run(TOOLS / "oelint-adv", "--quiet", "--release", "wrynose", *files)


def test_kas_accepts_the_file_and_it_names_the_layer(tmp_path):
    # `kas dump` would clone the other layers.
    script = (
        "import json, sys, kas.includehandler as handler\n"
        "print(json.dumps(handler.ConfigFile.load(sys.argv[1]).config))"
    )
    config = json.loads(run(sys.executable, "-c", script, ROOT / "yocto/kas.yml", cwd=tmp_path))
    assert [ROOT / path for path in config["repos"]["sluice"]["layers"]] == [LAYER]
