# shellcheck shell=bash disable=SC2034
# What cross/build and cross/test share: the targets, the directories and the installers.
# Source it in the root of the repository.

fail() {
  echo "$0: $*" >&2
  exit 2
}

# Sets the variables that describe a target.
select_target() { # aarch64, armv7 or x86-64
  case $1 in
    aarch64)
      triple=aarch64-unknown-linux-musl architecture=arm64 linkage=static
      compiler=aarch64-linux-gnu-gcc linker=$compiler
      toolchain=(gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static)
      emulator=(qemu-aarch64-static -cpu cortex-a72)
      ;;
    armv7)
      triple=armv7-unknown-linux-gnueabihf architecture=armhf linkage=dynamic
      compiler=arm-linux-gnueabihf-gcc linker=$compiler
      toolchain=(gcc-arm-linux-gnueabihf libc6-dev-armhf-cross qemu-user-static)
      emulator=(qemu-arm-static -cpu cortex-a7 -L /usr/arm-linux-gnueabihf)
      ;;
    x86-64)
      triple=x86_64-unknown-linux-musl architecture=amd64 linkage=static
      compiler=musl-gcc linker=gcc
      toolchain=(musl-tools)
      emulator=()
      ;;
    *) fail "unknown target '$1'; the targets are aarch64, armv7 and x86-64" ;;
  esac
}

debian_packages() { # names ...
  local name missing=() as_root=()
  # Parallel test workers call this together, and apt fails if another apt holds its lock.
  local serialised=(flock --close /etc/apt)
  for name in "$@"; do
    [ "$(dpkg-query -W -f '${db:Status-Status}' "$name" 2>/dev/null)" = installed ] ||
      missing+=("$name")
  done
  [ "${#missing[@]}" -gt 0 ] || return 0
  [ "$(id -u)" = 0 ] || as_root=(sudo)
  "${as_root[@]}" "${serialised[@]}" apt-get update -q
  "${as_root[@]}" "${serialised[@]}" env DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 \
    apt-get install -y -q --no-install-recommends "${missing[@]}"
}

# Compiles a cargo subcommand, unless that version is on the PATH.
cargo_tool() { # name, version
  [[ $("$1" --version 2>/dev/null) = *" $2" ]] ||
    cargo install --locked --debug --root "$tools" --version "$2" "$1"
}

# A value of [workspace.package].
workspace_value() { sed -n "s/^$1 = \"\(.*\)\"\$/\1/p" Cargo.toml; }

command -v rustup >/dev/null || fail "rustup is missing: install Rust with rustup first"
target_directory=$(realpath -m "${CARGO_TARGET_DIR:-target}")
dist=$target_directory/dist
tools=${CROSS_TOOLS:-$PWD/target/cross-tools}
PATH=$tools/bin:$PATH
version=$(workspace_value version)
