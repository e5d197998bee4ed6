"""The project's source files, for the checks that look at code."""

import ast
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

import pytest

from tests.sources import ROOT, SRC

GENERATED = SRC / "dcnr" / "runtime" / "transport" / "grpc" / "generated"


@cache
def package_files() -> tuple[Path, ...]:
    """Without generated code."""
    return tuple(sorted(p for p in (SRC / "dcnr").rglob("*.py") if GENERATED not in p.parents))


@cache
def suite_files() -> tuple[Path, ...]:
    """Of the tests and of these checks."""
    return tuple(sorted(path for folder in ("checks", "tests") for path in (ROOT / folder).rglob("*.py")))


def module_name(path: Path) -> str:
    parts = path.relative_to(SRC).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def at(path: Path, line: int = 1) -> str:
    return f"{path.relative_to(ROOT)}:{line}"


def report(violations: Iterable[str]) -> None:
    """Fails with all of them, one a line."""
    if lines := list(violations):
        pytest.fail("\n".join(lines), pytrace=False)


@dataclass(slots=True, kw_only=True)
class Code:
    """What the checks ask about a file. Syntax trees of all files would be large and slow to keep."""

    docstring: str | None
    imports: list[tuple[int, str]] = field(default_factory=list)
    """(line, module) of every import, inside functions too; ``from a import b`` counts as ``a`` and as ``a.b``."""
    calls: list[tuple[int, str, object]] = field(default_factory=list)
    """(line, dotted name, first argument if it is a constant) of every call whose function is a plain dotted name."""
    broad_handlers: list[int] = field(default_factory=list)
    """Lines of ``except Exception`` and of ``except`` alone."""
    environ: list[int] = field(default_factory=list)
    """Lines that use ``os.environ``."""
    texts: set[str] = field(default_factory=set)
    """String constants that may name a module of ours."""


@cache
def code(path: Path) -> Code:
    tree = ast.parse(path.read_text(), str(path))
    found = Code(docstring=ast.get_docstring(tree))
    for node in ast.walk(tree):
        match node:
            case ast.Call() if name := _dotted(node.func):
                first = node.args[0] if node.args else None
                found.calls.append((node.lineno, name, first.value if isinstance(first, ast.Constant) else None))
            case ast.Attribute(attr="environ") if _dotted(node) == "os.environ":
                found.environ.append(node.lineno)
            case ast.Constant(value=str(text)) if text.startswith("dcnr."):
                found.texts.add(text)
            case ast.ExceptHandler() if node.type is None or _dotted(node.type) == "Exception":
                found.broad_handlers.append(node.lineno)
            case ast.Import():
                found.imports += [(node.lineno, alias.name) for alias in node.names]
            case ast.ImportFrom(module=str(module)):  # Ruff refuses relative imports.
                found.imports += [(node.lineno, module)]
                found.imports += [(node.lineno, f"{module}.{alias.name}") for alias in node.names]
    return found


def _dotted(node: ast.expr) -> str:
    """The name, '' if it is none."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute) and (before := _dotted(node.value)):
        return f"{before}.{node.attr}"
    return ""
