"""What `dcnr demo --liar` tells of a session, and what it concludes."""

from __future__ import annotations

from typing import Any

from dcnr.devtools.faults.demo_liar import Findings
from dcnr.protocol.session.events import Corrected, Other


def audited(peer: str, result: str, *auditors: str, first: int = 1, last: int = 3) -> Other:
    values: dict[str, Any] = {"peer": peer, "first": first, "last": last, "result": result, "auditors": list(auditors)}
    return Other(name="audited", values={**values, "reason": ""})


def test_the_liar_is_named_with_those_who_caught_it() -> None:
    findings = Findings(numbers={"a": 1, "b": 2, "c": 3, "d": 4})
    assert findings.lines(audited("b", "passed", "d")) == ["PNode 4 audited steps 1 to 3 of PNode 2: correct"]
    (line,) = findings.lines(audited("a", "failed", "d", "b"))
    assert line.startswith("PNode 1 IS CAUGHT: PNode 2 and PNode 4 have computed steps 1 to 3 again")
    assert findings.lines(audited("a", "failed", "c", "b", first=4, last=4)) == [
        "PNode 2 and PNode 3 found that step 4 of PNode 1 was wrong, too"
    ]
    findings.lines(Corrected(peer="a", step=1, first=1, reason="it lied"))
    assert (findings.first_wrong, findings.accused, findings.passed) == (1, [], 1)


def test_an_honest_pnode_that_is_accused_breaks_the_promise() -> None:
    findings = Findings(numbers={"a": 1, "b": 2, "c": 3, "d": 4})
    findings.lines(audited("b", "failed", "a", "c"))
    assert (findings.accused, findings.auditors) == (["b"], ())
