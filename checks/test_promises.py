"""CI runs every test that ``docs/design/promises.md`` names."""

import ast
import re

import pytest

from checks.files import at, report
from tests.sources import ROOT

PAGE = ROOT / "docs" / "design" / "promises.md"
ROW = re.compile(r"\|.*\| `(tests/\S+\.py)` \|(.*)\|")
LONG = "trial(long=True)"


def why_left_out(source: str, name: str) -> str:
    """Returns why CI does not run the test ``name`` of a file; '' if it does. Some of its parameters may be long."""
    values: dict[str, ast.expr] = {}
    functions: dict[str, list[ast.expr]] = {}
    for node in ast.parse(source).body:
        match node:
            case ast.Assign(targets=[ast.Name(id=variable)]):
                values[variable] = node.value
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                functions[node.name] = node.decorator_list
    if name not in functions:
        return "does not exist"
    marks = [values.get(ast.unparse(mark), mark) for mark in functions[name]]
    if "pytestmark" in values:
        marks.append(values["pytestmark"])
    texts = [ast.unparse(mark) for mark in marks]
    if any(LONG in text and not text.startswith("pytest.mark.parametrize") for text in texts):
        return "is a long trial"
    return ""


def test_ci_runs_the_test_of_each_promise() -> None:
    problems, count = [], 0
    for number, line in enumerate(PAGE.read_text("utf-8").splitlines(), 1):
        if row := ROW.fullmatch(line):
            source = (ROOT / row[1]).read_text("utf-8")
            for name in re.findall(r"`(\w+)`", row[2]):
                count += 1
                if reason := why_left_out(source, name):
                    problems.append(f"{at(PAGE, number)}: {name} {reason}. Name a small case that CI runs")
    report(problems)
    assert count > 40


@pytest.mark.parametrize(
    ("head", "reason"),
    [
        ("@pytest.mark.trial", ""),
        (f"@pytest.mark.parametrize('n', [1, pytest.param(9, marks=pytest.mark.{LONG})])", ""),
        (f"@pytest.mark.{LONG}", "is a long trial"),
        (f"slow = pytest.mark.{LONG}\n@slow", "is a long trial"),
        (f"pytestmark = [pytest.mark.{LONG}, pytest.mark.portable]", "is a long trial"),
    ],
)
def test_the_check_sees_long_and_missing_tests(head: str, reason: str) -> None:
    source = f"{head}\ndef test_a(): ..."
    assert (why_left_out(source, "test_a"), why_left_out(source, "test_b")) == (reason, "does not exist")
