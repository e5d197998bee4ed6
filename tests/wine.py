"""Windows' Python under Wine, which ``tools/windows-python --setup`` creates."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.sources import ROOT

PYTHON = ROOT / "tools" / "windows-python"
POLL_S = 5


def windows_path(path):
    """The name under which Wine's programs reach a file of this machine."""
    return "Z:" + str(path).replace("/", "\\")


def output_until_exit(process, typed):
    """Returns a process's output, even if its pipe stays open: the console host of a child that is killed at its start never ends."""
    while True:
        has_exited = process.poll() is not None
        try:
            return process.communicate(typed, timeout=POLL_S)[0]
        except subprocess.TimeoutExpired as expired:
            if has_exited:
                return (expired.output or b"").decode(errors="replace").replace("\r\n", "\n")
        typed = None


class Windows:
    """One Windows machine: a Wine prefix with its server."""

    def __init__(self, prefix):
        self.variables = {"WINEPREFIX": str(prefix)}

    def start(self, *arguments, variables=None, **options):
        """Starts Python. Its stdout and stderr are one pipe, because it fails under Wine if one of them is a file."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("DCNR_", "PYTEST_"))}
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        environment = inherited | self.variables | (variables or {})
        command = [PYTHON, *map(str, arguments)]
        return subprocess.Popen(command, env=environment, encoding="utf-8", errors="replace", **streams | options)

    def run(self, *arguments, typed="", **options):
        """Runs Python, which must succeed, with the input ``typed``, and returns its output."""
        with self.start(*arguments, stdin=subprocess.PIPE, **options) as process:
            output = output_until_exit(process, typed)
        assert process.returncode == 0, output
        return output

    def wine(self, *command):
        """Runs one of Wine's own programs."""
        subprocess.run(command, env=os.environ | self.variables | {"WINEDEBUG": "-all"}, capture_output=True)


@pytest.fixture(scope="module")
def windows(tmp_path_factory):
    """A new Windows machine, whose processes end with the test file."""
    folder = Path(os.environ.get("WINDOWS_PYTHON", ROOT / "build" / "windows"))
    if not (folder / "python" / "bcryptprimitives.dll").exists():
        pytest.skip("needs Wine and `tools/windows-python --setup`")
    prefix = tmp_path_factory.mktemp("windows") / "prefix"
    machine = Windows(prefix)
    yield machine
    machine.wine("wineserver", "--kill")
    subprocess.run(["rm", "-rf", prefix], check=True)  # It has 700 MB.
