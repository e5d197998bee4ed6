"""Every released public name is still there: functions, classes, arguments, fields, commands, options."""

from __future__ import annotations

import dataclasses
import importlib
import importlib.util
import inspect
import json
import os
import re
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import typer.main

import dcnr
from dcnr.cli.main import app
from dcnr.client import blocking, connect
from dcnr.completions.outputs import TokenChunk
from dcnr.config import LIMITS, Limits
from dcnr.moved import MOVED
from tests.released import FOLDER, SOURCES, SURFACE, python_path
from tests.sources import SRC

OF_A_NODE_TYPE = (
    "Call Example Library NodeType ParameterSpec Settings TensorSpec Tensors Weights dimension expect_dim infer_dim integer "
    "per_element vector"
)
NODE_TYPES = {
    "dcnr.adapters.torch.library": "LIBRARY",
    "dcnr.compute.library": "LIBRARY",
    "dcnr.ids": "VNodeId",
    "dcnr.model.node_type": f"{OF_A_NODE_TYPE} along_last",
    "dcnr.model.types": "normalise_config",
    "dcnr.network.node_type": OF_A_NODE_TYPE,
    "dcnr.network.types": "normalise_config",
}
STARTED = (
    "dcnr.adapters.chat.rendering",
    "dcnr.cli.main",
    "dcnr.cli.processes.evidence_child",
    "dcnr.cli.processes.fork_server",
    "dcnr.cli.processes.verify_child",
    "dcnr.data.documents.extraction",
    "dcnr.gateway.chat.rendering",
    "dcnr.completions.sandboxes.rendering",
    "dcnr.completions.sandboxes.compilation",
    "dcnr.roles.contributing",
    "dcnr.roles.encoder",
    "dcnr.roles.gpu",
    "dcnr.roles.kernel_process",
    "dcnr.roles.serving",
    "dcnr.verification.evidence_child",
    "dcnr.verification.session_child",
)
"""Modules that the processes of released versions start with ``python -m``."""


def arguments(name: str, call: Callable[..., Any]) -> Iterator[str]:
    try:
        parameters = inspect.signature(call).parameters
    except (TypeError, ValueError):
        return
    yield from (f"{name}({argument}=)" for argument in parameters if argument not in ("self", "args", "kwargs"))


def names(name: str, value: Any) -> Iterator[str]:
    """Of a public value."""
    yield name
    if callable(value):
        yield from arguments(name, value)
    if not inspect.isclass(value):
        return
    if dataclasses.is_dataclass(value):
        yield from (f"{name}.{field.name}" for field in dataclasses.fields(value))
    if not issubclass(value, BaseException):
        for member, inner in inspect.getmembers(value, lambda inner: True):
            if not member.startswith("_"):
                yield f"{name}.{member}"
                if callable(inner):
                    yield from arguments(f"{name}.{member}", inner)


def library() -> Iterator[str]:
    for name in dcnr.__all__:
        value = getattr(dcnr, name)
        if not inspect.ismodule(value):
            yield from names(f"dcnr.{name}", value)
            continue
        for inner, member in vars(value).items():
            if not inner.startswith("_"):
                yield from names(f"dcnr.{name}.{inner}", member)
    for kind in (blocking.Client, blocking.Run, connect.AsyncClient):
        yield from names(kind.__name__, kind)


def commands(command: Any, path: str) -> Iterator[str]:
    yield path
    for parameter in command.params:
        for option in (*parameter.opts, *parameter.secondary_opts):
            yield f"{path} {option if option.startswith('-') else parameter.name.upper()}"
    for name, inner in getattr(command, "commands", {}).items():
        yield from commands(inner, f"{path} {name}")


def of_node_types() -> Iterator[str]:
    """What packages with node types of their own import."""
    for module, imported in NODE_TYPES.items():
        for name in imported.split():
            yield from names(f"{module}.{name}", getattr(importlib.import_module(module), name))


def test_no_released_public_name_is_gone() -> None:
    released = set(SURFACE.read_text().splitlines())
    assert len(released) == 1989
    assert not released - {*library(), *commands(typer.main.get_command(app), "dcnr")}


def test_nothing_that_packages_with_node_types_import_is_gone() -> None:
    released = set((FOLDER / "surface-node-types.txt").read_text().splitlines())
    assert len(released) > 100
    assert not released - {*of_node_types()}


@pytest.mark.parametrize(
    "module",
    [
        "adapters.torch.library",
        "network.node_type",
        "network.types",
        "people.documents",
        "retrieval.index",
        "retrieval.library",
        "wiring",
    ],
)
def test_a_former_module_name_gives_the_current_module(module) -> None:
    """A second copy would have a catalogue and classes of its own."""
    former = importlib.import_module(f"dcnr.{module}")
    assert former.__name__ != f"dcnr.{module}"
    assert former is importlib.import_module(former.__name__)
    assert former.__spec__.name == former.__name__


def test_a_module_that_never_existed_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"dcnr\.network\.nothing"):
        importlib.import_module("dcnr.network.nothing")


@pytest.mark.parametrize("module", STARTED)
def test_a_released_process_can_still_start_its_children(module) -> None:
    """A process that has been running since before an upgrade starts its children by these module names."""
    spec = importlib.util.find_spec(module)
    assert "__main__" in spec.loader.get_code(module).co_consts


@pytest.mark.trial
@pytest.mark.parametrize("role", ["contributing", "serving"])
@pytest.mark.parametrize("release", ["20ec03c", "ad64d92", "f53f83f5"])
def test_a_child_of_a_released_fork_server_starts_a_new_interpreter(release, role) -> None:
    """The server has the released modules in memory, and finds the child's new file."""
    server = f"""
import importlib, sys, dcnr.config, dcnr.roles
dcnr.__path__[:], dcnr.roles.__path__[:] = [{str(SRC / "dcnr")!r}], [{str(SRC / "dcnr" / "roles")!r}]
sys.orig_argv = [sys.executable, "-c", "print('new interpreter')"]
importlib.import_module("dcnr.roles.{role}")
"""
    environment = os.environ | {"PYTHONPATH": python_path(release)}
    assert subprocess.check_output([sys.executable, "-c", server], env=environment, text=True) == "new interpreter\n"


def test_a_chunk_of_a_stream_names_an_untrusted_pnode_as_released() -> None:
    assert TokenChunk(fingerprint="", peer="a", certified=False).stranger == "a"


def test_a_former_module_name_runs_as_a_program() -> None:
    command = [sys.executable, "-P", "-m", "dcnr.adapters.chat.rendering", "10", str(1 << 32), "100"]
    request = json.dumps({"template": "{{ 6 * 7 }}", "variables": {}})
    assert "42" in subprocess.check_output(command, input=f"{request}\n", text=True)


@pytest.mark.trial
@pytest.mark.parametrize("release", ["20ec03c", "ad64d92", "4a2353c1", "f53f83f5"])
def test_limits_can_be_read_and_set_by_their_released_names(release) -> None:
    """``AsyncClient`` takes them as an argument."""
    with tarfile.open(SOURCES[release]) as archive:
        names = re.findall(r"^    (\w+): ", archive.extractfile("src/dcnr/config.py").read().decode(), re.MULTILINE)
    assert len(names) > 200
    for name in names:
        assert getattr(dataclasses.replace(LIMITS, **{name: -7}), name) == -7
    assert Limits(answers_at_once=3) == Limits(max_num_seqs=3) != LIMITS


def test_every_former_name_finds_the_file_of_its_moved_module() -> None:
    for former, current in MOVED.items():
        assert importlib.util.find_spec(former).origin == importlib.util.find_spec(current).origin, former
