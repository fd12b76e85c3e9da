# nooelint: oelint.var.mandatoryvar.HOMEPAGE,oelint.var.suggestedvar.BUGTRACKER,oelint.var.bbclassextend
# The project has no public address, and a broker is of no use as a native tool.
require sluice.inc

LIC_FILES_CHKSUM = "file://LICENSE;md5=22a53954e4e0ec258dfce4391e905dac"

PV = "0.9.0+git"

# The source is the commit that holds this layer: pinning the layer pins the source and its crates.
SRC_URI = "git://${@os.path.realpath(d.getVar('THISDIR') + '/../../../..')};protocol=file;usehead=1;nobranch=1"
# nooelint: oelint.vars.autorev
SRCREV = "${AUTOREV}"

require ${BPN}-crates.inc

inherit cargo

CARGO_BUILD_FLAGS += "--package sluice"

# Cargo's release profile favours a short build. An image gets the profile of the packages.
BUILD_MODE = "${@oe.utils.vartrue('DEBUG_BUILD', '', '--profile optimised', d)}"
BUILD_DIR = "${@oe.utils.vartrue('DEBUG_BUILD', 'debug', 'optimised', d)}"

# The cargo class exports RUSTFLAGS, which replaces the flags in .cargo/config.toml.
RUSTFLAGS:append:aarch64 = " -C target-feature=+crc"

# ring, zstd and lz4 compile C files below CARGO_HOME, which the default flags do not remap.
CFLAGS += "-ffile-prefix-map=${CARGO_HOME}=${TARGET_DBGSRC_DIR}/cargo_home"

# Packaging splits off the debug symbols itself and rejects a stripped binary.
export CARGO_PROFILE_RELEASE_STRIP = "false"

SLUICE_UNIT_FILE = "${S}/systemd/sluice.service"
SLUICE_CONFIG_FILE = "${S}/systemd/sluice.toml"

# nooelint: oelint.task.noanonpython
python () {
    if bb.utils.vercmp_string((d.getVar('RUSTVERSION') or '0').rstrip('.%'), '1.100') < 0:
        raise bb.parse.SkipRecipe('it needs Rust 1.100, which this build lacks; use sluice-bin')
}
