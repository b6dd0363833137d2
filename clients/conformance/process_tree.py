"""Starts a program below a run that is only pretended: process_tree.py ENTRY STEPS PROGRAM...

This process is the run; its id replaces PID in ENTRY. Each of the STEPS, separated by commas, is
one generation below it. The program is the child of the last one, since some runtimes reset the
signals of their own process. But a step with `exec` becomes the program, and with that word alone,
the run does."""

import os
import signal
import sys


def main() -> None:
    entry, steps, *program = sys.argv[1:]
    os.environ["DISTRILOCK_JOB"] = entry.replace("PID", str(os.getpid()))
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    for step in [*steps.split(","), ""]:
        if step != "exec" and os.fork():
            os.wait()
            return
        if "command" in step:
            os.setpgid(0, 0)
        if "setsid" in step:
            os.setsid()
        if "&" in step:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
        if "exec" in step:
            break
    os.execvp(program[0], program)


if __name__ == "__main__":
    main()
