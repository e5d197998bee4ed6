"""Calls a C library through ``ctypes``, with the signatures, struct layouts and enum values that its own headers declare.

llama.cpp changes its structs every few weeks. A compiled binding, or one with fixed layouts, would fit only one version.
"""

from __future__ import annotations

import ctypes
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from dcnr.errors import ComputeError

_SCALARS: Final[dict[str, Any]] = {
    "void": None,
    "bool": ctypes.c_bool,
    "char": ctypes.c_char,
    "int": ctypes.c_int,
    "unsigned": ctypes.c_uint,
    "float": ctypes.c_float,
    "double": ctypes.c_double,
    "size_t": ctypes.c_size_t,
    **{f"int{bits}_t": getattr(ctypes, f"c_int{bits}") for bits in (8, 16, 32, 64)},
    **{f"uint{bits}_t": getattr(ctypes, f"c_uint{bits}") for bits in (8, 16, 32, 64)},
}
_COMMENT: Final = re.compile(r"//[^\n]*|/\*.*?\*/", re.DOTALL)
_DIRECTIVE: Final = re.compile(r"^[ \t]*#(?:\\\n|[^\n])*", re.MULTILINE)
_FUNCTION_POINTER: Final = re.compile(r"[\w\s*]+\(\s*\*\s*(\w+)\s*\)\s*\(.*\)", re.DOTALL)
_VARIABLE: Final = re.compile(r"([\w\s*]+?)\s*\b(\w+)\s*(?:\[(\d+)\])?")
_DIRECTIVE_MARK: Final = "#"
"""Stands for a preprocessor directive, so that a struct with conditional fields is refused instead of being misread."""


class Library:
    """The functions of some shared libraries, as attributes. Whatever the headers or libraries lack raises :class:`ComputeError`."""

    def __init__(self, libraries: Sequence[Path], headers: Sequence[Path]) -> None:
        """Raises ``OSError``."""
        text = "\n".join(header.read_text(encoding="utf-8", errors="replace") for header in headers)
        self._text = _DIRECTIVE.sub(_DIRECTIVE_MARK, _COMMENT.sub(" ", text))
        self._libraries = [ctypes.CDLL(str(path)) for path in libraries]
        self._structs: dict[str, Any] = {}

    def __getattr__(self, name: str) -> Any:
        declared = self._declaration(name)
        function = next((getattr(library, name) for library in self._libraries if hasattr(library, name)), None)
        if declared is None or function is None:
            raise _lacks(f"the function {name}")
        result, parameters = declared.groups()
        function.restype = self._type(result)
        function.argtypes = [
            self._variable(parameter)[1] for parameter in parameters.split(",") if parameter.strip() not in ("", "void")
        ]
        setattr(self, name, function)
        return function

    def has(self, function: str) -> bool:
        return self._declaration(function) is not None

    def struct(self, name: str) -> Any:
        """Returns the class of a struct. Setting a field that it lacks raises :class:`ComputeError`."""
        if name not in self._structs:
            fields = [self._variable(field) for field in self._body("struct", name).split(";") if field.strip()]
            self._structs[name] = type(name, (_Struct,), {"_fields_": fields})
        return self._structs[name]

    def enum(self, name: str) -> dict[str, int]:
        """Returns the values of an enum by their names."""
        values, following = {}, 0
        for member in filter(str.strip, self._body("enum", name).split(",")):
            label, _, given = member.partition("=")
            values[label.strip()] = int(given, 0) if given else following
            following = values[label.strip()] + 1
        return values

    def _declaration(self, function: str) -> re.Match[str] | None:
        return re.search(rf"_API\s+(?:\w*DEPRECATED\(\s*)?([\w\s*]+?)\s*\b{function}\s*\(([^()]*)\)", self._text)

    def _body(self, kind: str, name: str) -> str:
        if (found := re.search(rf"\b{kind}\s+{name}\s*{{([^{{}}]*)}}", self._text)) is None:
            raise _lacks(f"the {kind} {name}")
        return found[1]

    def _variable(self, declaration: str) -> tuple[str, Any]:
        """Returns the name and the type of a field or parameter."""
        if pointer := _FUNCTION_POINTER.fullmatch(declaration.strip()):
            return pointer[1], ctypes.c_void_p
        if (found := _VARIABLE.fullmatch(declaration.strip())) is None:
            raise _unreadable(declaration)
        kind, name, count = found.groups()
        return name, self._type(kind) * int(count) if count else self._type(kind)

    def _type(self, spelled: str) -> Any:
        match [word for word in re.findall(r"\w+|\*", spelled) if word != "const"]:
            case ["char", "*"]:
                return ctypes.c_char_p
            case [*_, "*"]:
                return ctypes.c_void_p
            case ["enum", _]:
                return ctypes.c_int
            case ["struct", name]:
                return self.struct(name)
            case [name] if name in _SCALARS:
                return _SCALARS[name]
            case [name] if re.search(rf"typedef[\w\s*]+\(\s*\*\s*{name}\s*\)", self._text):
                return ctypes.c_void_p
            case [name] if alias := re.search(rf"typedef\s+([\w\s*]+?)\s*(?:{{[^{{}}]*}})?\s*\b{name}\s*;", self._text):
                return self._type(alias[1])
        raise _unreadable(spelled)


class _Struct(ctypes.Structure):
    def __setattr__(self, name: str, value: Any) -> None:
        if not hasattr(type(self), name):
            raise _lacks(f"the field {name} in {type(self).__name__}")
        super().__setattr__(name, value)


def _lacks(what: str) -> ComputeError:
    return ComputeError(f"this llama.cpp lacks {what}: install a newer one, or upgrade DCNR")


def _unreadable(declaration: str) -> ComputeError:
    return ComputeError(
        f"the headers of this llama.cpp have `{' '.join(declaration.split())}`, which is not understood: upgrade DCNR"
    )
