"""The pages' catalog of texts, and the reasons of failures that the sources name."""

import ast
import re
from functools import cache

from dcnr.gateway.errors import INTERNAL_CODES
from dcnr.gateway.static_files import STATIC

LANGUAGES = "en", "de"
JARGON = re.compile(
    r"`|dcnr [a-z]|(?<!\w)--[a-z]|(?i:repli[ck]|pnode|orchestrator|failed to|network error)|[A-Z]\w+Error"
    r"|Unexpected token|undefined|NaN|\[object|\{\w+\}"
)
"""Matches commands, operators' terms, browsers' exceptions and missing values."""


def _value(node):
    match node:
        case ast.Dict():
            return dict(zip(map(_value, node.keys), map(_value, node.values), strict=True))
        case ast.BinOp():
            return _value(node.left) + _value(node.right)
        case ast.Name():
            return node.id
    return node.value


def _part(name):
    """Without its comments, the script's object is also an expression of Python."""
    source = (STATIC / "catalog" / f"{name}.js").read_text("utf-8").partition("export default ")[2]
    return _value(ast.parse(re.sub(r"(?m)^ *//.*", "", source)).body[0].value)


PARTS = {name: _part(name) for name in re.findall(r"\.\.\.(\w+)", (STATIC / "catalog.js").read_text("utf-8"))}
CATALOG = {key: texts for part in PARTS.values() for key, texts in part.items()}


@cache
def server_reasons():
    """Every text that the package assigns to a ``reason_code``, as a keyword or as a variable, and that the gateway sends.
    The literal codes in ``Overtaken(by=...)`` count too, with the prefix that the pages give them."""
    reasons = set()
    for path in STATIC.parents[1].rglob("*.py"):
        source = path.read_text("utf-8")
        if "reason_code" not in source and "Overtaken" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.keyword(arg="reason_code") | ast.Assign(targets=[ast.Name(id="reason_code")]):
                    reasons |= {part.value for part in ast.walk(node.value) if isinstance(part, ast.Constant)}
                case ast.Call(func=ast.Name(id="Overtaken"), keywords=[ast.keyword(value=by)]):
                    reasons |= {f"overtaken_{part.value}" for part in ast.walk(by) if isinstance(part, ast.Constant)}
    return sorted(filter(None, reasons - INTERNAL_CODES))
