"""A real environment without torch, made of links to the other packages of the one in which the tests run."""

from __future__ import annotations

import sys
import sysconfig
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

INSTALL_TORCH = "-m pip install torch==2.16.0 --index-url https://download.pytorch.org/whl/cpu"
"""End of the command that such an environment prints for adding torch."""
_LEFT_OUT = "torch", "functorch", "boto3"
"""Prefixes of the packages that the environment lacks. Only the tests install boto3, but securesystemslib imports it if it is there,
which would add to the measured memory of each process."""


def light_python(folder: Path) -> Path:
    """Makes the environment in ``folder`` unless it is there, and returns its interpreter."""
    if not folder.exists():
        venv.create(folder, symlinks=True)
        packages = Path(sysconfig.get_path("purelib"))
        for entry in packages.iterdir():
            if not entry.name.startswith(_LEFT_OUT):
                (folder / packages.relative_to(sys.prefix) / entry.name).symlink_to(entry)
    return folder / "bin" / "python"


@contextmanager
def without_torch(folder: Path) -> Iterator[None]:
    """The processes that DCNR starts within this block run in the environment in ``folder``."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "executable", str(light_python(folder)))
        patch.setenv("VIRTUAL_ENV", str(folder))  # It selects another fork server.
        yield
