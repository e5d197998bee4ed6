"""DCNR as its installer leaves it: without torch."""

import inspect
import shlex
from pathlib import Path

from tests.e2e.machines import Machine
from tests.sources import ROOT
from tests.week import ballot_sides, short_training, slow_steps
from tests.without_torch import light_python


def install(folder):
    """Makes the environment, and returns the folder of its programs."""
    python = light_python(folder)
    command = python.with_name("dcnr")
    command.write_text(f'#!/bin/sh\nexec {shlex.quote(str(python))} -P -m dcnr.cli.main "$@"\n')
    command.chmod(0o755)
    [packages] = folder.glob("lib/*/site-packages")
    for hook in (ballot_sides.observe, short_training.apply, slow_steps.apply):
        source = Path(inspect.getfile(hook))
        (packages / source.name).write_text(source.read_text())
        (packages / f"{source.stem}.pth").write_text(f"import {source.stem}; {source.stem}.{hook.__name__}()\n")
    return python.parent


def run_at_start(folder, name, statement):
    """Lets each new process of the environment in ``folder`` run a statement, until the returned file is deleted."""
    [packages] = folder.glob("lib/*/site-packages")
    file = packages / f"{name}.pth"
    file.write_text(f"{statement}\n")
    return file


def use_old_version(folder, source):
    """Lets the environment in ``folder`` run the package in ``source``, until the returned file is deleted."""
    return run_at_start(folder, "old_version", f"import sys; sys.path.insert(0, {str(source)!r})")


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
            line = f"export PATH={shlex.quote(str(self._programs))}; exec {line}"
        return super().start(line, python=python)
