"""For each line of its input, runs ./program.py in a fork, and prints the exit status.

Importing the library takes far longer than the scenarios' programs do, so it is done only once.
"""

import importlib
import os
import runpy
import sys
from pathlib import Path

importlib.import_module("distrilock")
sys.tracebacklimit = 0
for _ in sys.stdin:
    if os.fork() == 0:
        os.environ.clear()
        for variable in Path("program.env").read_text().split("\0")[:-1]:
            name, value = variable.split("=", 1)
            os.environ[name] = value
        output = os.open("program.out", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        os.dup2(output, 1)
        os.dup2(output, 2)
        runpy.run_path("program.py", run_name="__main__")
        sys.exit()
    print(os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
