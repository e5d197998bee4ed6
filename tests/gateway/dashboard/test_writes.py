"""The pages change something on the server only through ``actions.js``."""

import re

import pytest

from dcnr.gateway.static_files import STATIC

_PATH = r"""("[^"]*"|`[^`]*`|\w+)"""
POST = re.compile(
    rf"\b(?:send|organize)\(\s*{_PATH},|\b(?:ask|streamed|fetch)\(\s*{_PATH},\s*\{{[^}}]*\b(?:body|method)\b"
)
"""Matches a call with a body or a method, and captures its path."""
UNCHANGING = {
    *("api/v1/search", "api/v1/moderation/search", "api/v1/unanswered/search", "api/v1/submissions/preview"),
    *("api/v1/vote/pair", "v1/chat/completions", "api/v1/me/link", "api/v1/cookie/key", "erasure/plan"),
}
"""Paths whose requests have a body, and change nothing in the store."""
EXEMPT = {
    ("actions.js", "path"): "it is the way to write",
    ("live.js", "path"): "it sends all requests",
    ("parts.js", "api/v1/organize/${path}"): "the calls of `organize` are checked instead",
    ("navigation.js", "path"): "without a verdict, the route of reviews only counts those that wait",
    ("review.js", "api/v1/review"): "without a verdict, it only returns the first one",
    ("talk.js", "path"): "it asks a model",
    ("submitting.js", "api/v1/submissions/cancel"): "it cleans up after a canceled write, and so outlives its view",
}
"""The reason for each further request with a body, by script and path."""


def posts(source):
    return [(posted or asked).strip('"`').partition("?")[0] for posted, asked in POST.findall(source)]


def test_no_page_writes_around_actions():
    scripts = (path for path in STATIC.rglob("*.js") if path.parent.name != "vendor")
    found = {(script.name, path) for script in scripts for path in posts(script.read_text("utf-8"))}
    assert {(name, path) for name, path in found if path not in UNCHANGING} == EXEMPT.keys()


@pytest.mark.parametrize(
    "source",
    [
        'send("a", { b })',
        "send(\n  `a?${b}`,\n  file,\n)",
        'ask("a", { signal, body: {} })',
        'fetch("a", { method: "POST" })',
    ],
)
def test_a_write_is_found(source):
    assert posts(source) == ["a"]
