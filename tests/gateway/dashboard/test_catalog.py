"""The catalog has every text that a member can see, in every language, and no other."""

import re

import pytest

from dcnr.gateway.static_files import STATIC
from tests.gateway.dashboard.catalog import CATALOG, JARGON, LANGUAGES, PARTS, server_reasons

OPERATORS_ONLY = {
    *("chart", "condition", "datasets", "events", "exchanges", "machines", "model"),
    *("overview", "runs", "talk", "volunteer", "words"),
}
SCRIPTS = {
    path: path.read_text("utf-8")
    for path in STATIC.rglob("*.js")
    if path.parent.name not in ("vendor", "catalog") and path.stem != "catalog"
}
NO_TEXTS = re.compile(r"DCNR|dot hollow|Enter|Escape|Bearer |Content-Type|noopener .*|p br hr .*|pre > code, table")
"""Matches the strings that only look like texts."""
CODE_TOKEN = re.compile(
    r"""//.*|new\ Error\(.*                          # A comment, or a technical message.
    |(?<=[(\ !])/(?!\ )(?:\\.|\[.*?\]|[^/\n])+/      # A regular expression.
    |"(?P<string>(?:\\.|[^"])*)"|(?:html)?`|[{}]""",
    re.VERBOSE,
)
TEMPLATE_PIECE = re.compile(r"((?:\\.|.)*?)(`|\$\{)", re.DOTALL)
PROSE = re.compile(r"^\W*[A-Z][a-z]+\b|[a-z]{2},? [a-z]{2}|^ [a-z]{2}")
SHOWN_ATTRIBUTE = re.compile(r'\b(?:label|title|placeholder|alt|action|cancel|what)="([^"]*)"')


def scan(source, at, found):
    """Adds the literal texts in the code from ``at`` to ``found``. Returns the position after the brace that closes that code."""
    while token := CODE_TOKEN.search(source, at):
        at, text = token.end(), token["string"] or ""
        if token[0] == "}":
            break
        if token[0] == "{":
            at = scan(source, at, found)
        elif token[0] in ("`", "html`"):
            text, at = scan_template(source, at, found)
        if token[0] == "html`" or text.startswith("<"):
            shown = [*SHOWN_ATTRIBUTE.findall(text), *re.split(r"<code>.*?</code>|<[^>]*>", text)]
            found += [one.strip() for one in shown if re.search(r"[A-Za-z]{2}", one)]
        elif PROSE.search(text):
            found.append(text)
    return at


def scan_template(source, at, found):
    """Returns a template without its expressions, which are scanned, and the position after it."""
    text = ""
    while True:
        piece = TEMPLATE_PIECE.match(source, at)
        text += piece[1]
        if piece[2] == "`":
            return text, piece.end()
        at = scan(source, piece.end(), found)


def literal_texts(source):
    found = []
    assert not CODE_TOKEN.search(source, scan(source, 0, found)), "the scanner has lost track of the braces"
    return [text for text in found if not NO_TEXTS.fullmatch(text)]


def forms(text):
    return [text] if isinstance(text, str) else [text["one"], text["other"]]


def placeholders(text):
    return set(re.findall(r"\{\w+\}|</?b>", text))


def test_each_text_has_every_language_with_the_same_placeholders_and_no_jargon():
    for key, texts in CATALOG.items():
        assert tuple(texts) == LANGUAGES, key
        expected = placeholders(forms(texts["en"])[-1])
        for text in texts.values():
            *singular, general = forms(text)
            assert placeholders(general) == expected, key
            assert all(placeholders(form) ^ expected <= {"{count}"} for form in singular), key
            assert all(form and not JARGON.search(form.replace("{", "")) for form in forms(text)), key


def test_the_catalog_has_every_part_andno_key_twice():
    assert set(PARTS) == {path.stem for path in (STATIC / "catalog").iterdir()}
    assert sum(map(len, PARTS.values())) == len(CATALOG)


@pytest.mark.trial
def test_the_sources_use_exactly_the_keys_of_the_catalog():
    scripts = "".join(SCRIPTS.values())
    groups = "|".join({key.partition(".")[0] for key in CATALOG})
    keys = re.findall(rf'"((?:{groups})\.\w+)"', scripts) + re.findall(r'\b(?:t|rich)\("(.*?)"', scripts)
    reasons = re.findall(r'(?:failure\(|reason: (?!"string"))"(\w+)"', scripts)
    fallbacks = re.findall(r'(?:\w:|\?\?) "(\w+)"', SCRIPTS[STATIC / "failures.js"])
    assert {*keys, *(f"failure.{one}" for one in (*reasons, *fallbacks, *server_reasons()))} == set(CATALOG)


def test_the_views_of_members_have_no_literal_text():
    found = {path.name: literal_texts(source) for path, source in SCRIPTS.items() if path.stem not in OPERATORS_ONLY}
    assert {name: texts for name, texts in found.items() if texts} == {}


@pytest.mark.parametrize(
    "source",
    [
        "html`<p>${a && html`<b>new</b>`}</p>`",
        'html`<input aria-label="name" />`',
        'html`<p class="a">${busy ? "Wait" : t("a.b")}</p>`',
        'confirm("are you sure?")',
        "setSaid(`${count} left`)",
    ],
)
def test_literal_text_is_found(source):
    assert len(literal_texts(source)) == 1
