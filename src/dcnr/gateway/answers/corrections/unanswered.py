"""Groups the unanswered questions that people have submitted."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from dcnr.gateway.answers.corrections.paraphrases import Matcher

GROUPED_MOST = 500
"""Number of the newest questions that are grouped. Each is compared with all groups."""


async def frequent_questions(submissions: Iterable[Mapping[str, Any]], matcher: Matcher) -> list[dict[str, Any]]:
    """Groups submissions, given as producers see them and the newest first. The question that most people have asked comes first."""
    groups: dict[str, list[Mapping[str, Any]]] = {}
    for one in submissions:
        if one["example"]:
            question = one["example"]["prompt"][0]["content"]
            same = await matcher.same(question, list(groups))
            groups.setdefault(same[0] if same else question, []).append(one)
    listed = (
        {
            "question": question,
            "count": len({one["author"] for one in group}),
            "unix_s": group[0]["unix_s"],
            "submissions": [one["id"] for one in group],
            "numbers": [one["number"] for one in group],
        }
        for question, group in groups.items()
    )
    return sorted(listed, key=lambda one: -one["count"])
