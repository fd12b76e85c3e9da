# nooelint: oelint.var.mandatoryvar.HOMEPAGE,oelint.var.suggestedvar.BUGTRACKER,oelint.var.bbclassextend
# Installs the tarball that cross/build writes, so it needs no Rust compiler.
require sluice.inc

LIC_FILES_CHKSUM = "file://share/doc/sluice/LICENSE;md5=22a53954e4e0ec258dfce4391e905dac"

# The directory that holds the tarball, as a file:// or https:// URL, and the tarball's checksum.
SLUICE_BIN_URL ??= ""
SLUICE_BIN_SHA256 ??= ""

# nooelint: oelint.vars.mispell.unknown
SLUICE_TRIPLE = "${TARGET_ARCH}-unknown-linux-musl"
# nooelint: oelint.vars.specific,oelint.vars.mispell.unknown
SLUICE_TRIPLE:arm = "armv7-unknown-linux-gnueabihf"

# Yocto releases unpack to different directories, but each expects the source in ${BP} there.
SRC_URI = "${@'${SLUICE_BIN_URL}/sluice-${PV}-${SLUICE_TRIPLE}.tar.gz;subdir=${BP};striplevel=1' if d.getVar('SLUICE_BIN_URL') else ''}"
SRC_URI[sha256sum] = "${@d.getVar('SLUICE_BIN_SHA256').lower()}"

COMPATIBLE_HOST = "(aarch64|arm|x86_64)-.*-linux"

SLUICE_UNIT_FILE = "${S}/lib/systemd/system/sluice.service"
SLUICE_CONFIG_FILE = "${S}/share/doc/sluice/sluice.toml"

# nooelint: oelint.task.noanonpython
python () {
    if not d.getVar('SLUICE_BIN_URL') or not d.getVar('SLUICE_BIN_SHA256'):
        raise bb.parse.SkipRecipe('set SLUICE_BIN_URL and SLUICE_BIN_SHA256; see the README of meta-sluice')
    url = d.getVar('SRC_URI').split(';')[0]
    if url.startswith('file://'):
        tarball = url[len('file://'):]
        bb.parse.mark_dependency(d, tarball)
        if not os.path.exists(tarball):
            raise bb.parse.SkipRecipe(f'{tarball} does not exist')
    if d.getVar('TARGET_ARCH') != 'arm':
        return
    is_armv7 = {'armv7a', 'armv7ve', 'armv8a'} & set(d.getVar('MACHINEOVERRIDES').split(':'))
    is_hard_float = bb.utils.filter('TUNE_FEATURES', 'callconvention-hard', d)
    if not is_armv7 or not is_hard_float or d.getVar('TCLIBC') != 'glibc':
        raise bb.parse.SkipRecipe('on 32-bit ARM it needs ARMv7, the hard-float ABI and glibc')
}

python check_tarball() {
    tarball = bb.fetch2.localpath(d.getVar('SRC_URI').split()[0], d)
    expected = d.getVar('SLUICE_BIN_SHA256')
    actual = bb.utils.sha256_file(tarball)
    if actual != expected.lower():
        bb.fatal(f'{tarball} has the SHA-256 checksum {actual}, but SLUICE_BIN_SHA256 is {expected}')
}
check_tarball[doc] = "BitBake checks only what it downloads, and no file:// URL"
do_unpack[prefuncs] += "check_tarball"
do_configure[noexec] = "1"
do_compile[noexec] = "1"

do_install() {
    install -D -m 0755 ${S}/bin/sluice ${D}${bindir}/sluice
    install -D -m 0644 -t ${D}${docdir}/sluice ${S}/share/doc/sluice/third-party-licenses.gz
}

# The binary is stripped already, and stays byte for byte what was tested.
INHIBIT_PACKAGE_STRIP = "1"
INHIBIT_PACKAGE_DEBUG_SPLIT = "1"
INHIBIT_SYSROOT_STRIP = "1"

# The other two binaries are static.
# nooelint: oelint.vars.specific
RDEPENDS:${PN}:append:arm = " glibc (>= 2.34) libgcc"
RCONFLICTS:${PN} = "sluice"
