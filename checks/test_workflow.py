"""The workflow for real systems runs every test file that has a stored digest."""

import re

from checks.files import at, report
from tests.portable import is_marked
from tests.sources import ROOT

WORKFLOW = ROOT / ".github" / "workflows" / "portable.yml"
DIGEST = re.compile(r'"(?!0123456789ab)(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{12}(?:[0-9a-f]{4}|-[0-9a-f]{12})?"[,)}\n]')
"""A string of 12 or 16 hexadecimal digits that is not plainly made up."""
READS_DIGESTS = re.compile(r"digests\.json|\.known_answer\b|\.training_answer\b|probe\.digest\b")
NO_DIGESTS = {"tests/compute/datasets/remote/test_files.py", "tests/community/membership/test_view.py"}
"""These have such strings for other reasons."""


def has_digests(text: str) -> bool:
    return bool(DIGEST.search(text) or READS_DIGESTS.search(text))


def test_the_workflow_runs_every_file_with_stored_digests() -> None:
    named = set(re.findall(r"tests/\S+\.py", WORKFLOW.read_text("utf-8")))
    report(
        f"{at(file)}: it has stored digests. Mark their tests as portable, or name the file in the workflow's job with torch"
        for file in sorted(ROOT.glob("tests/**/test_*.py"))
        if has_digests(file.read_text("utf-8"))
        and not is_marked(file)
        and file.relative_to(ROOT).as_posix() not in named | NO_DIGESTS
    )
    assert all((ROOT / name).exists() for name in named)


def test_the_check_sees_digests() -> None:
    assert has_digests('DIGEST = "618c603b3586"\n')
    assert has_digests('{"gpt2": "c06ba7ba4738ed1c"}')
    assert not has_digests('INVITE = "0123456789ab"\n')
