"""The user's program in a recipe: `stand_in.py DIRECTORY NAME`.

It notes its start, signals and end in DIRECTORY, and ends only when the test gives it a status.
After a signal, it is thus a program that is still cleaning up.
"""

import os
import signal
import sys

SIGNALS = {signal.SIGINT, signal.SIGTERM}


def note(file: str, line: object) -> None:
    with open(file, "a") as notes:
        notes.write(f"{line}\n")


def main(folder: str, name: str) -> int:
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    own = f"{folder}/{os.getpid()}"
    print("working", flush=True)
    note(f"{own}.slot", os.environ.get("DISTRILOCK_SLOT"))
    note(f"{folder}/{name}.started", os.getpid())
    while not os.path.islink(f"{own}.status"):
        if os.path.exists(f"{folder}/over"):
            return 1
        if arrived := signal.sigtimedwait(SIGNALS, 0.02):
            note(f"{own}.signals", signal.Signals(arrived.si_signo).name)
    status = os.readlink(f"{own}.status")
    # This fails if nobody reads the output any more.
    print("saving", flush=True)
    note(f"{own}.saved", status)
    return int(status)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
