"""Bans idioms that hide a branch or an assignment from the reader.

The check sees only syntax, so it cannot tell that a factor is a variable of type ``bool``.
"""

import ast
import re
from collections.abc import Iterator

import pytest

from checks.files import at, package_files, report

MULTIPLICATION = "found a multiplication by a condition, expected `if`"
ONE_ELEMENT_LOOP = "found a loop over at most one element, expected `if` or an assignment"
SEVERAL_WALRUSES = "found several `:=` in one statement, expected separate assignments"

PREDICATES = {"bool", "any", "all", "isinstance", "hasattr", "callable"}
PREDICATE_METHODS = {"startswith", "endswith", "exists"}
ARRAY_LIBRARY = re.compile(r"\b(np|torch)\.\w")
LITERALS = (ast.Constant, ast.JoinedStr, ast.List, ast.Tuple, ast.ListComp)


def is_condition(node: ast.expr) -> bool:
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(op=ast.And(), values=values):
            return any(map(is_condition, values))
        case ast.BoolOp(values=values):  # Unlike `count or 1`.
            return is_condition(values[-1])
        case ast.Call(func=ast.Name(id=name)):
            return name in PREDICATES or name.startswith(("is_", "has_"))
        case ast.Call(func=ast.Attribute(attr=name)):
            return name in PREDICATE_METHODS or name.startswith(("is_", "has_"))
    return False


def may_be_mask(condition: ast.expr, factor: ast.expr, source: str) -> bool:
    """Whether ``factor * condition`` may be an elementwise product of arrays, as in ``gradient * (x > 0)``."""
    match condition:
        case ast.Compare(ops=[ast.Lt() | ast.LtE() | ast.Gt() | ast.GtE() | ast.Eq() | ast.NotEq()]):
            return bool(ARRAY_LIBRARY.search(source)) and not isinstance(factor, LITERALS)
    return False


def has_at_most_one_element(node: ast.expr) -> bool:
    match node:
        case ast.List(elts=elements) | ast.Tuple(elts=elements) | ast.Set(elts=elements):
            return len(elements) <= 1 and not any(isinstance(element, ast.Starred) for element in elements)
        case ast.Subscript(slice=ast.Slice() as bounds):
            return ast.unparse(bounds) in (":1", "0:1", "-1:")
        case ast.IfExp(body=body, orelse=orelse):
            return has_at_most_one_element(body) and has_at_most_one_element(orelse)
    return False


def count_walruses(node: ast.AST) -> int:
    """The number of ``:=`` in ``node``, without those of the statements and cases that it contains."""
    parts = (part for part in ast.iter_child_nodes(node) if not isinstance(part, ast.stmt | ast.match_case))
    return int(isinstance(node, ast.NamedExpr)) + sum(map(count_walruses, parts))


def banned_idioms(source: str) -> Iterator[tuple[int, str]]:
    """The line and the message of each banned idiom in a module."""
    has_walruses = source.count(":=") > 1  # Counting them in every statement would take seconds.
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.BinOp(left, ast.Mult(), right) | ast.AugAssign(left, ast.Mult(), right):
                for condition, factor in ((left, right), (right, left)):
                    if is_condition(condition) and not may_be_mask(condition, factor, source):
                        yield condition.lineno, MULTIPLICATION
            case ast.For() | ast.comprehension() if has_at_most_one_element(node.iter):
                yield node.iter.lineno, ONE_ELEMENT_LOOP
            case ast.match_case(guard=ast.expr() as guard) if count_walruses(guard) > 1:
                yield guard.lineno, SEVERAL_WALRUSES
        if has_walruses and isinstance(node, ast.stmt) and count_walruses(node) > 1:
            yield node.lineno, SEVERAL_WALRUSES


def test_the_source_has_no_banned_idiom() -> None:
    report(
        f"{at(path, line)}: {message}"
        for path in package_files()
        for line, message in sorted(banned_idioms(path.read_text()))
    )


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("'s' * (count != 1)", MULTIPLICATION),
        ("(not quiet) * ['--verbose']", MULTIPLICATION),
        ("size * name.startswith('blk.')", MULTIPLICATION),
        ("size * bool(names)", MULTIPLICATION),
        ("size * (tied and rank > 0)", MULTIPLICATION),
        ("size *= rank > 0", MULTIPLICATION),
        ("np.zeros(size * (bias is not None))", MULTIPLICATION),
        ("np.stack([x] * (rank > 0))", MULTIPLICATION),
        ("for last in matches[-1:]: use(last)", ONE_ELEMENT_LOOP),
        ("for first in matches[:1]: use(first)", ONE_ELEMENT_LOOP),
        ("for x in [y] if y else []: use(x)", ONE_ELEMENT_LOOP),
        ("[y + y for x in xs for y in [f(x)]]", ONE_ELEMENT_LOOP),
        ("if (a := f()) and (b := g(a)): use(b)", SEVERAL_WALRUSES),
        ("use(a := f(b := g()))", SEVERAL_WALRUSES),
        ("match x:\n case 1 if (a := f()) and (b := g(a)): use(b)", SEVERAL_WALRUSES),
    ],
)
def test_an_idiom_is_found(source: str, message: str) -> None:
    assert [found for _, found in banned_idioms(source)] == [message]


@pytest.mark.parametrize(
    "source",
    [
        "np.exp(x) * (x > 0)",
        "def masked(loss: torch.Tensor): return loss * (targets != IGNORED)",
        "lib.torch.exp(x) * (x > 0)",
        "'-' * width",
        "size * (count or 1)",
        "for x in xs[1:] + xs[:1]: use(x)",
        "for x in xs[:-1]: use(x)",
        "for x in [*xs]: use(x)",
        "for x in [y] if y else xs: use(x)",
        "if a := f():\n if b := g(a): use(b)\nelif c := h(): use(c)",
        "match x:\n case 1 if a := f(): use(a)\n case 2 if b := g(): use(b)",
    ],
)
def test_plain_code_is_spared(source: str) -> None:
    assert not list(banned_idioms(source))
