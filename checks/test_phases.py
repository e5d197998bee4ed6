"""The design page of the owner has the table of a session's phases as the code has it."""

from collections.abc import Collection

from dcnr.orchestrator.phase import CHANGES, ENDED, ONGOING, Phase
from tests.sources import ROOT

PAGE = ROOT / "docs" / "design" / "session-owner.md"


def names(phases: Collection[Phase]) -> str:
    left = set(phases)
    if len(left) == len(Phase) - 1:
        return f"any but {(set(Phase) - left).pop()}"
    found = []
    for name, group in (("*ongoing*", ONGOING), ("*ended*", ENDED)):
        if group <= left:
            found.append(name)
            left -= group
    return ", ".join((*found, *(phase for phase in Phase if phase in left)))


def table() -> str:
    rows = (f"| {names(old)} | {names(new)} | {cause} |\n" for old, new, cause in CHANGES)
    return "| from | to | because |\n|---|---|---|\n" + "".join(rows)


def test_the_manual_shows_the_phases() -> None:
    assert table() in PAGE.read_text(), f"expected this table in {PAGE.name}:\n{table()}"
