"""DCNR as its installer leaves it: without torch."""

import shlex
from pathlib import Path

from tests.e2e.machines import Machine
from tests.sources import ROOT
from tests.week import ballot_sides
from tests.without_torch import light_python


def install(folder):
    """Makes the environment, and returns the folder of its programs."""
    python = light_python(folder)
    command = python.with_name("dcnr")
    command.write_text(f'#!/bin/sh\nexec {shlex.quote(str(python))} -P -m dcnr.cli.main "$@"\n')
    command.chmod(0o755)
    [packages] = folder.glob("lib/*/site-packages")
    (packages / "ballot_sides.py").write_text(Path(ballot_sides.__file__).read_text())
    (packages / "ballot_sides.pth").write_text("import ballot_sides; ballot_sides.observe()\n")
    return python.parent


class HomeMachine(Machine):
    """A machine whose services are detached processes of the installation with ``programs``. ``forks``: other commands are forked."""

    def __init__(self, host, folder, *, programs, forks, **options):
        super().__init__(host, folder, **options)
        self.hide_service_manager()
        self._programs, self._forks = programs, forks

    def start(self, line, *, python=False):
        if python and not self._forks:
            line, python = f"PYTHONPATH={shlex.quote(str(ROOT))} python -c {shlex.quote(line)}", False
        elif line.startswith("dcnr service" if self._forks else "dcnr"):
            line = f"exec env PATH={shlex.quote(str(self._programs))} {line}"
        return super().start(line, python=python)
