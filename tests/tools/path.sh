# shellcheck shell=bash
# Extends PATH by the programs that tests/install unpacks, and by those that Debian leaves out of an
# ordinary user's PATH.

PATH=$PATH:/usr/sbin:/sbin:$(realpath -m "$(dirname "${BASH_SOURCE[0]}")/../.cache/bin")
