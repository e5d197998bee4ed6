"""Users read one word for the nodes of a model: VNodes. Those that one PNode computes are a pipeline stage."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from checks.files import at, package_files, report
from tests.sources import ROOT, SRC

SYNONYM = re.compile(
    r"\bcomponents?\b|(?<!is )\bparts? of (the|a) model\b|(?<!of )\b[Ii]ts parts?\b(?! are)|^ parts of $"
)


def texts() -> Iterator[tuple[Path, int, str]]:
    """The lines of the manual and of the pages' scripts, and the strings of the package except docstrings."""
    static = SRC / "dcnr" / "gateway" / "static"
    manual = [page for folder in ("tutorials", "guides", "reference") for page in (ROOT / "docs" / folder).glob("*.md")]
    for path in (ROOT / "README.md", *manual, *static.glob("*.js"), *static.glob("views/*.js")):
        for number, line in enumerate(path.read_text().splitlines(), 1):
            yield path, number, line
    for path in package_files():
        source = path.read_text()
        if not re.search(r" parts?\b|component", source):  # Reading syntax takes much longer.
            continue
        nodes = list(ast.walk(ast.parse(source)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                yield path, node.lineno, node.value


def test_vnodes_are_not_called_parts_or_components() -> None:
    report(
        f"{at(path, line)}: found {found[0]!r}, expected 'VNodes' or 'pipeline stage'"
        for path, line, text in texts()
        if (found := SYNONYM.search(text))
    )
