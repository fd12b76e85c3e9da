# nooelint: oelint.var.mandatoryvar.HOMEPAGE,oelint.var.suggestedvar.BUGTRACKER,oelint.var.bbclassextend
# The project has no public address, and a broker is of no use as a native tool.
SUMMARY = "Kafka-compatible event broker for edge gateways"
DESCRIPTION = "Sluice accepts Kafka and MQTT clients, acknowledges a record only when it is on \
               stable storage, and mirrors topics to a remote Kafka cluster."
SECTION = "net"
LICENSE = "Apache-2.0"
LIC_FILES_CHKSUM = "file://LICENSE;md5=22a53954e4e0ec258dfce4391e905dac"

CVE_PRODUCT = "sluice"

PV = "0.6.0+git"

# The source is the commit that holds this layer: pinning the layer pins the source and its crates.
SRC_URI = "git://${@os.path.realpath(d.getVar('THISDIR') + '/../../../..')};protocol=file;usehead=1;nobranch=1"
# nooelint: oelint.vars.autorev
SRCREV = "${AUTOREV}"

require ${BPN}-crates.inc

inherit cargo systemd useradd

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

SYSTEMD_SERVICE:${PN} = "sluice.service"

USERADD_PACKAGES = "${PN}"
USERADD_PARAM:${PN} = "--system --user-group --no-create-home --home-dir ${localstatedir}/lib/sluice --shell ${base_sbindir}/nologin sluice"

do_install:append() {
    install -D -m 0644 ${S}/systemd/sluice.service ${D}${systemd_system_unitdir}/sluice.service
    sed -i 's|/usr/bin/sluice|${bindir}/sluice|' ${D}${systemd_system_unitdir}/sluice.service

    install -d ${D}${sysconfdir}/sluice/conf.d
    install -m 0644 ${S}/systemd/sluice.toml ${D}${sysconfdir}/sluice/sluice.toml
    install -m 0640 -g sluice /dev/null ${D}${sysconfdir}/sluice/mqtt.passwords
}

CONFFILES:${PN} += "${sysconfdir}/sluice/sluice.toml ${sysconfdir}/sluice/mqtt.passwords"

RRECOMMENDS:${PN} += "ca-certificates"
