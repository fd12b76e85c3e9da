"""A gdb script that appends the name of each function to $FIRST_CALLS when it first runs.

It writes x86-64 trap instructions itself: gdb is too slow with a breakpoint for every function,
and valgrind hangs in io_uring.
"""

import os
import subprocess

import gdb

TRAP = b"\xcc"


def functions() -> dict[int, list[str]]:
    """The names at each address in the running program. Merged functions have several."""
    listing = ["nm", "--defined-only", gdb.current_progspace().filename]
    rows = [line.split() for line in subprocess.check_output(listing, text=True).splitlines()]
    entry = next(int(offset, 16) for offset, _, name in rows if name == "_start")
    base = int(gdb.parse_and_eval("&_start")) - entry
    names: dict[int, list[str]] = {}
    for offset, kind, name in rows:
        if kind in "tT":
            names.setdefault(base + int(offset, 16), []).append(name)
    return names


def main() -> None:
    gdb.execute("starti")
    process, names = gdb.selected_inferior(), functions()
    original = {address: bytes(process.read_memory(address, 1)) for address in names}
    for address in names:
        process.write_memory(address, TRAP)
    with open(os.environ["FIRST_CALLS"], "a", buffering=1) as output:
        while True:
            gdb.execute("continue", to_string=True)
            if not process.pid:
                return
            address = gdb.newest_frame().pc() - len(TRAP)
            process.write_memory(address, original[address])
            gdb.execute(f"set $pc = {address}")
            output.write("\n".join(names[address]) + "\n")


main()
