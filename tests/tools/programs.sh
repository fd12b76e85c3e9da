# shellcheck shell=bash
# The part of tests/install that gets the programs of programs.txt from Debian's packages.

# shellcheck source=tests/tools/path.sh
. tools/path.sh
unpacked=$PWD/.cache/debian/root

program_names() { awk '!/^#/ {print $1}' tools/programs.txt; }

# Unpacks a package, and the dependencies that the machine lacks. None of their scripts runs.
unpack_package() (
  exec 8>.cache/locks/apt
  flock 8
  state=$PWD/.cache/debian
  mkdir -p "$state"/{lists,archives}/partial
  options=(-qq -o Debug::NoLocking=1 -o "APT::Sandbox::User=$(id -un)")
  options+=(-o "Dir::State::Lists=$state/lists" -o "Dir::Cache=$state")
  # The machine's hooks would run its own maintenance after the update.
  echo '#clear APT::Update;' >"$state/apt.conf"
  options+=(-c "$state/apt.conf")
  apt-get "${options[@]}" update || unavailable "needs $1, and apt cannot list its packages"
  apt-get "${options[@]}" install --download-only --reinstall --no-install-recommends "$1" ||
    unavailable "needs $1, which apt cannot download"
  for archive in "$state"/archives/*.deb; do
    # A test may be running a file that another package has brought.
    mkdir -p "$unpacked"
    dpkg-deb --fsys-tarfile "$archive" | tar -x --skip-old-files -C "$unpacked"
    rm "$archive"
  done
)

# Writes a script that runs an unpacked program with the unpacked libraries.
wrap_program() { # name
  local file libraries
  file=$(PATH=$unpacked/usr/bin:$unpacked/usr/sbin command -v "$1")
  libraries=$(printf '%s:' "$unpacked"{/usr,}/lib/*-linux-*)
  mkdir -p .cache/bin
  printf '#!/bin/bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "${libraries%:}" "$file" >".cache/bin/$1"
  chmod +x ".cache/bin/$1"
}

install_system_package() (
  exec 8>.cache/locks/apt
  flock 8
  # The last two keep the packages' scripts from starting or restarting a service.
  export DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 NEEDRESTART_SUSPEND=1
  apt-get update -qq
  apt-get install -qq --no-install-recommends "$1"
)

install_program() { # name
  local package place
  if ! read -r _ package place < <(awk -v name="$1" '$1 == name' tools/programs.txt); then
    echo "tests/install: there is no tool called $1" >&2
    exit 2
  fi
  if command -v "$1" >/dev/null; then return; fi
  local reason="needs the program $1 (on Debian, the package $package)"
  command -v apt-get >/dev/null || unavailable "$reason"
  if [ "$place" = checkout ]; then
    note "tests/.cache/bin/$1"
    unpack_package "$package"
    wrap_program "$1"
  elif [ "$(id -u)" = 0 ]; then
    note "the Debian package $package"
    install_system_package "$package"
  else
    unavailable "$reason"
  fi
}
