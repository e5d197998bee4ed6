"""People's machines in network namespaces, on which commands are typed."""

import itertools
import json
import os
import shlex
import signal
import sys
from pathlib import Path

from dcnr.runtime.local.forks import PNODE
from tests.sources import ROOT
from tests.waiting import until


class Command:
    """A command that was started. Its standard input is a terminal."""

    def __init__(self, line, process, keyboard, output, errors):
        self.line, self.process, self._keyboard, self._output, self._errors = line, process, keyboard, output, errors

    @property
    def output(self):
        return self._output.read_text(errors="replace") if self._output.exists() else ""

    @property
    def screen(self):
        """Standard output, and then standard error."""
        return self.output + self._errors.read_text(errors="replace")

    def type(self, text):
        os.write(self._keyboard, text.encode())

    def shows(self, text):
        until(lambda: text in self.screen or self.process.poll() is not None)
        assert text in self.screen, f"{self.line}\n{self.screen}"
        return self

    def finish(self, code=0):
        assert self.process.wait() == code, f"{self.line}\n{self.screen}"
        return self

    def interrupt(self):
        """Ctrl-C."""
        assert self.process.poll() is None, f"{self.line}\n{self.screen}"
        self.process.send_signal(signal.SIGINT)
        self.process.wait()
        assert "Traceback" not in self.screen, self.screen


class Machine:
    """A host with a user's state folder, and a working folder that has the checkout's examples and documents.

    ``shared``: local networks fork their processes from the test's fork server, and start none of their own.
    """

    def __init__(self, host, folder, *, shared=True):
        self.host, self.folder, self.state = host, folder / "work", folder / "state"
        self.variables = {
            "XDG_STATE_HOME": str(self.state),
            "XDG_CONFIG_HOME": str(folder / "config"),
            "HF_HUB_CACHE": str(folder / "hub"),
            "DCNR_JOIN_THREADS": "1",  # A PNode with more cannot be forked.
            "DCNR_UP_LOW_PRIORITY": "0",  # The other tests would starve its PNodes.
        }
        self._logs, self._shared, self._terminals = folder / "logs", shared, []
        self._logs.mkdir(parents=True, exist_ok=True)
        self._numbers = itertools.count(len(list(self._logs.glob("*.err"))))  # An earlier run may have used the folder.
        if not self.folder.exists():
            self.folder.mkdir()
            for name in ("examples", "docs"):
                (self.folder / name).symlink_to(ROOT / name)

    def close(self):
        for file in self._terminals:
            os.close(file)

    def hide_service_manager(self):
        """Lets `dcnr` find no systemctl, so that its services are detached processes in the namespace."""
        self.variables["PATH"] = str(Path(sys.executable).parent)

    def start(self, line, *, python=False):
        """Types a line into a shell, or runs a Python program. `dcnr` and Python are forked, because a new program takes seconds to load."""
        log = self._logs / str(next(self._numbers))
        output, errors = log.with_suffix(".out"), log.with_suffix(".err")
        log.write_text(line)
        keyboard, terminal = os.openpty()
        self._terminals += keyboard, terminal
        words = ["python", str(log)] if python else shlex.split(line)
        with errors.open("wb") as error_file:
            if words[0] != "dcnr" and not python:
                environment = (
                    os.environ | self.variables | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
                )
                with output.open("wb") as file:
                    options = {"cwd": self.folder, "env": environment, "stdin": terminal, "stdout": file}
                    process = self.host.start(["bash", "-eo", "pipefail", "-c", line], stderr=error_file, **options)
                return Command(line, process, keyboard, output, errors)
            if words[-2:-1] == [">"]:
                words, output = words[:-2], self.folder / words[-1]
            settings = {
                "folder": str(self.folder),
                "variables": self.variables,
                "keyboard": os.ttyname(terminal),
                "output": str(output),
                "namespace": self.host.name,
                "shared": self._shared,
            }
            process = self.host.fork(PNODE, os.environ, error_file, "tests.e2e.terminal", json.dumps(settings), *words)
        return Command(line, process, keyboard, output, errors)

    def run(self, line):
        return self.start(line).finish()

    def call(self, function, *arguments):
        """Calls a function of the tests on this machine, and returns its result. Both ways, values are JSON."""
        return json.loads(self.start_call(function, *arguments).finish().output)

    def start_call(self, function, *arguments):
        call = f"from {function.__module__} import {function.__name__} as f; print(json.dumps(f(*{arguments!r})))"
        return self.start(f"import json; {call}", python=True)

    def launcher(self, program, **variables):
        """A script that starts a program on this machine."""
        script = self.folder / Path(program).name
        command = self.host.command("env", *(f"{name}={value}" for name, value in variables.items()), program)
        script.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        script.chmod(0o755)
        return str(script)
