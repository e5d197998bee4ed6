"""A command of ``machines.py``, in a process that was forked into its namespace: ``python -m tests.e2e.terminal SETTINGS ARGUMENTS``."""

import json
import os
import runpy
import sys

from dcnr.runtime.forks import FORK_SERVERS


def share_fork_server(namespace):
    """Let local networks fork their processes from the test's server, because each would load torch again."""
    program = FORK_SERVERS.popen

    def popen(module, arguments, environment, stderr, loaded):
        if loaded is None:
            return program(module, arguments, environment, stderr, loaded)
        return FORK_SERVERS.popen_alike("tests.e2e.inside", [namespace, module, *arguments], environment, stderr)

    FORK_SERVERS.popen, FORK_SERVERS.prepare = popen, lambda *_: None


def main():
    settings, (program, *arguments) = json.loads(sys.argv[1]), sys.argv[2:]
    os.chdir(settings["folder"])
    os.environ.update(settings["variables"])
    os.dup2(os.open(settings["keyboard"], os.O_RDONLY | os.O_NOCTTY), 0)
    os.dup2(os.open(settings["output"], os.O_WRONLY | os.O_CREAT | os.O_TRUNC), 1)
    if settings["shared"]:
        share_fork_server(settings["namespace"])
    if program == "python":
        sys.argv = arguments
        runpy.run_path(arguments[0], run_name="__main__")
        return
    from dcnr.cli.main import main

    sys.argv = ["dcnr.cli.main", *arguments]
    sys.orig_argv = [sys.executable, "-P", "-m", *sys.argv]
    main()
