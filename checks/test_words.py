"""Users read one word for each concept: the standard term of the field, or the product's own, such as VNode."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from checks.files import at, package_files, report
from tests.sources import ROOT, SRC

SYNONYM = re.compile(
    r"\bcomponents?\b|(?<!is )\bparts? of (the|a) model\b|(?<!of )\b[Ii]ts parts?\b(?! are)|^ parts of $"
)
RETIRED = {
    r"whole numbers?": "integer, quantized gradient",
    r"adders?": "reducer",
    r"microbatches for everybody|sessions? with contributors": "data-parallel training",
    r"(?:a|the|newest|no) marks?(?! of\b)": "peer snapshot",
    r"strangers?": "untrusted PNode, non-member",
    r"(?:un)?certified PNodes?": "trusted or untrusted PNode",
    r"signs? of life": "keepalive",
    r"(?:home|slow) lines?": "connection, uplink",
    r"live page": "dashboard",
    r"position by position|cached keys and values": "KV cache",
    r"in portions": "chunked prefill",
    r"answers? (?:to )?questions": "serve inference requests",
}
"""Paraphrases that the documents must not use (regular expressions), each with the standard term."""
BY_NAME = re.compile(r"""\bpipx? install (-\S+ )*['"]?dcnr(?![\w./-]| @|\[)|\bdcnr\[[\w,{}]+\](?! @)""")
"""A requirement that names DCNR without a path or URL."""
OLDER_NAMES = "## Older names"
"""Heading of the glossary's last section, which has to name retired terms."""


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


def test_nobody_is_told_to_install_dcnr_by_its_name() -> None:
    """pip would look the name up on PyPI, where it is not ours."""
    pages = (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.py"))
    report(
        f"{at(path, number)}: found {found[0]!r}, expected `extra_command`, or in a guide a link to the extras"
        for path in (*package_files(), *(SRC / "dcnr").rglob("*.js"), *pages)
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if (found := BY_NAME.search(line))
    )


def retired_terms(text: str) -> Iterator[tuple[int, str, str]]:
    """Yields the line, the retired term and its replacement. Inline code is exempt, because it quotes frozen names."""
    prose = re.sub(r"`[^`\n]+`", "``", text.partition(OLDER_NAMES)[0])
    for pattern, standard in RETIRED.items():
        for match in re.finditer(rf"\b(?:{pattern})\b".replace(" ", r"\s+"), prose, re.IGNORECASE):
            yield prose.count("\n", 0, match.start()) + 1, match[0], standard


def test_documents_use_no_retired_terms() -> None:
    report(
        f"{at(path, line)}: found {term!r}, expected: {standard}"
        for path in (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"))
        for line, term, standard in retired_terms(path.read_text())
    )


def test_the_check_sees_retired_terms() -> None:
    text = f"An `adder`.\nA sign of\nlife.\n{OLDER_NAMES}\nadder"
    assert list(retired_terms(text)) == [(2, "sign of\nlife", "keepalive")]
