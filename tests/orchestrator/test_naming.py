"""What people call things by."""

from __future__ import annotations

import pytest

from dcnr.errors import UnknownName
from dcnr.orchestrator.naming import find_id

KNOWN = ["aaaa1111", "aaaa2222", "bbbb3333", "cc"]


@pytest.mark.parametrize(("name", "found"), [("bbbb", "bbbb3333"), ("aaaa1", "aaaa1111"), ("cc", "cc")])
def test_a_whole_id_or_its_only_beginning_is_enough(name: str, found: str) -> None:
    assert find_id(name, KNOWN, "session", "dcnr session list") == found


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("bbb", "unknown session 'bbb': give at least 4 characters of its id; see `dcnr session list`"),
        ("", "unknown session '': give at least 4 characters of its id; see `dcnr session list`"),
        ("aaaa", "ambiguous session 'aaaa': see `dcnr session list`"),
        ("dddd", "unknown session 'dddd': see `dcnr session list`"),
    ],
)
def test_an_error_names_its_cause(name: str, said: str) -> None:
    with pytest.raises(UnknownName) as caught:
        find_id(name, KNOWN, "session", "dcnr session list")
    assert str(caught.value) == said
