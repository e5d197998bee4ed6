"""Whether this installation has torch, which the extra ``light`` leaves out, and the commands that add packages to it."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from dcnr.base.limits import TORCH_CPU_INDEX
from dcnr.base.platform.shell import command_line
from dcnr.errors import Unavailable

TORCH: Final = "torch==2.16.0"
"""The version with which DCNR is tested, and which the installers choose. The package also accepts a newer one that is installed."""
_HTTP: Final = ("starlette>=1.11", "uvicorn>=0.59", "prometheus-client>=0.27", "acme>=5.12", "idna>=3.22")
_HF: Final = ("huggingface_hub>=2.10", "gguf>=0.19")
REQUIREMENTS: Final = {
    "light": ("llvmlite>=0.50", *_HTTP, *_HF),
    "parquet": ("pyarrow>=27",),
    "dask": ("distributed>=2027.1",),
    "hf": _HF,
    "gguf": ("gguf>=0.19",),
    "http": _HTTP,
    "lan": ("zeroconf>=0.154", "async-upnp-client>=0.49"),
}
"""The requirements of the extras, as in ``pyproject.toml``. A checkout may have no package metadata, or that of an older commit."""
FLOAT_TRAINING: Final = "training other than LoRA on quantized weights"
"""What needs torch, as the subject of a message."""


def has_torch() -> bool:
    """Whether torch is installed, without importing it."""
    return importlib.util.find_spec("torch") is not None


def pip_command(*arguments: str) -> str:
    """Returns the command that runs ``pip install`` with ``arguments`` for this environment, which need not be the shell's."""
    prefix, python = Path(sys.prefix), Path(sys.executable)
    if (prefix / "install").is_file():  # An upgrade deletes the installer's environment, but keeps the link to it.
        python = prefix.parent / "current" / "bin" / "python"
    if python.name == "pythonw.exe":  # A service's interpreter, which prints nothing.
        python = python.with_name("python.exe")
    if importlib.util.find_spec("pip") is None:  # uv makes environments without pip.
        return command_line("uv", "pip", "install", "--python", str(python), *arguments)
    return command_line(str(python), "-m", "pip", "install", *arguments)


def extra_command(extra: str) -> str:
    """Returns the command that adds an extra to this installation.

    It never gives pip the name ``dcnr``, which pip would look up on PyPI, where it is not ours.
    """
    prefix = Path(sys.prefix)
    built_with = prefix.parent / "image-extras"  # The Containerfile writes it.
    if built_with.is_file():  # A container is read-only.
        extras = f"{built_with.read_text(encoding='utf-8').strip()},{extra}"
        return f"docker compose --profile community build --build-arg EXTRAS={extras}"
    installer = prefix.parent / "install.ps1"
    if installer.is_file():
        return f'powershell -ExecutionPolicy Bypass -File "{installer}" -Extras {extra}'
    if (prefix / "install").is_file():
        return command_line("sh", str(prefix.parent / "current" / "install"), "--extras", extra)
    if extra == "pnode":  # Without the index, pip installs the far larger CUDA build on Linux.
        return pip_command(TORCH, "--index-url", TORCH_CPU_INDEX)
    return pip_command(*REQUIREMENTS[extra])


def torch_command() -> str:
    """Returns the one command that adds torch to this installation."""
    return extra_command("pnode")


def torch_missing(subject: str) -> Unavailable:
    """Returns the error that says that ``subject`` needs torch, and how to add it."""
    return Unavailable(f"{subject} needs torch, which is not installed here: {torch_command()}")


def require_torch(subject: str) -> None:
    """Raises :func:`torch_missing` unless torch is installed."""
    if not has_torch():
        raise torch_missing(subject)


@contextmanager
def explaining_torch(subject: str) -> Iterator[None]:
    """Context manager that turns an import of torch, which is not installed, into :func:`torch_missing`."""
    try:
        yield
    except ModuleNotFoundError as error:
        if error.name != "torch":
            raise
        raise torch_missing(subject) from error
