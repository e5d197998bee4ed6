"""A command of ``machines.py``, in a process that was forked into its namespace: ``python -m tests.e2e.terminal SETTINGS ARGUMENTS``."""

import json
import os
import runpy
import sys

from tests.e2e.forked_command import share_fork_server


def main():
    settings, (program, *arguments) = json.loads(sys.argv[1]), sys.argv[2:]
    os.chdir(settings["folder"])
    os.environ.update(settings["variables"])
    os.dup2(os.open(settings["keyboard"], os.O_RDONLY | os.O_NOCTTY), 0)
    os.dup2(os.open(settings["output"], os.O_WRONLY | os.O_CREAT | os.O_TRUNC), 1)
    if settings["shared"]:
        share_fork_server("tests.e2e.inside", settings["namespace"])
    if program == "python":
        sys.argv = arguments
        runpy.run_path(arguments[0], run_name="__main__")
        return
    from dcnr.cli.main import main

    sys.argv = ["dcnr.cli.main", *arguments]
    sys.orig_argv = [sys.executable, "-P", "-m", *sys.argv]
    main()
