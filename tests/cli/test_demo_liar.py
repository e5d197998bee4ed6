"""What `dcnr demo --liar` tells of a session, and what it concludes."""

from __future__ import annotations

from typing import Any

from dcnr.devtools.faults.demo_liar import Case
from dcnr.session.events import Corrected, Other


def audited(peer: str, result: str, *auditors: str, first: int = 1, last: int = 3) -> Other:
    values: dict[str, Any] = {"peer": peer, "first": first, "last": last, "result": result, "auditors": list(auditors)}
    return Other(name="audited", values={**values, "reason": ""})


def test_the_liar_is_named_with_those_who_caught_it() -> None:
    case = Case(numbers={"a": 1, "b": 2, "c": 3, "d": 4})
    assert case.lines(audited("b", "passed", "d")) == ["PNode 4 checked steps 1 to 3 of PNode 2: correct"]
    (line,) = case.lines(audited("a", "failed", "d", "b"))
    assert line.startswith("PNode 1 IS CAUGHT: PNode 2 and PNode 4 have computed steps 1 to 3 again")
    assert case.lines(audited("a", "failed", "c", "b", first=4, last=4)) == [
        "PNode 2 and PNode 3 found that step 4 of PNode 1 was wrong, too"
    ]
    case.lines(Corrected(peer="a", step=1, first=1, reason="it lied"))
    assert (case.first_wrong, case.accused, case.passed) == (1, [], 1)


def test_an_honest_pnode_that_is_accused_breaks_the_promise() -> None:
    case = Case(numbers={"a": 1, "b": 2, "c": 3, "d": 4})
    case.lines(audited("b", "failed", "a", "c"))
    assert (case.accused, case.auditors) == (["b"], ())
