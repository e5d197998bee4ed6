"""Writes as plain text what documents show by formatting: symbol fonts, raised and lowered text, and list numbers."""

from __future__ import annotations

import re
from string import ascii_lowercase

TICKED, UNTICKED = "☒", "☐"
BOXES = str.maketrans(dict.fromkeys("☒☑🗹🗷⊠", "[x]") | {UNTICKED: "[ ]"})
BULLET = "-"
"""The marker of a list's item that has any ornament as its bullet."""
UNKNOWN = "\ufffd"
"""Stands for a symbol whose meaning is unknown."""
_PRIVATE_CODES = range(0xF000, 0xF100)
"""Code points at which office programs store the 256 characters of a symbol font."""
_SYMBOL_FONTS = {
    "symbol": {
        0x21: "!∀#∃%&∋()*+,−./0123456789:;<=>?≅ΑΒΧΔΕΦΓΗΙϑΚΛΜΝΟΠΘΡΣΤΥςΩΞΨΖ[∴]⊥_‾αβχδεφγηιϕκλμνοπθρστυϖωξψζ{|}~",
        0xA0: "€ϒ′≤⁄∞ƒ♣♦♥♠↔←↑→↓°±″≥×∝∂•÷≠≡≈…⏐⎯↵ℵℑℜ℘⊗⊕∅∩∪⊃⊇⊄⊂⊆∈∉∠∇®©™∏√⋅¬∧∨⇔⇐⇑⇒⇓◊⟨®©™∑",
    },
    "wingdings": {0x28: "☎✆✉", 0x4A: "☺😐☹", 0x6C: "●○■☐☐☐☐", 0x78: "☒", 0x9F: "•▪○", 0xA4: "◉◎○▪☐", 0xD8: "➢"}
    | {0xDF: "←→↑↓", 0xE7: "←→↑↓", 0xEF: "⇦⇨⇧⇩⬄", 0xFB: "✗✓☒☑"},
    "wingdings 2": {0x2A: "☐", 0x4F: "✗✓☒☑☒☒", 0xA3: "☐"},
    "wingdings 3": {},
    "webdings": {0x61: "✓", 0x63: "☐", 0x72: "✗"},
}
"""Runs of consecutive characters in each font, by their first code."""
_SYMBOLS = {
    font: {code: symbol for first, run in runs.items() for code, symbol in enumerate(run, first)} | {ord(" "): " "}
    for font, runs in _SYMBOL_FONTS.items()
}
_SCRIPTABLE = "0123456789+-−=()"
_SCRIPTS = {"^": str.maketrans(_SCRIPTABLE, "⁰¹²³⁴⁵⁶⁷⁸⁹⁺⁻⁻⁼⁽⁾"), "_": str.maketrans(_SCRIPTABLE, "₀₁₂₃₄₅₆₇₈₉₊₋₋₌₍₎")}
_SAME_ON_BASELINE = re.compile(r"st|nd|rd|th|er?|re|ème|[ºª]|[*†‡°′″®©™.,]+|\[.*\]")
"""Endings of ordinal numbers, signs, and marks in brackets."""
_ROMAN_DIGITS = "", "i", "ii", "iii", "iv", "v", "vi", "vii", "viii", "ix"
_SPELLED_NUMBERS = range(1, 1000)
_ALPHABETS = {
    "a": ascii_lowercase,
    "α": "αβγδεζηθικλμνξοπρστυφχψω",
    "а": "абвгдежзиклмнопрстуфхцчшщыэюя",
    "①": "①②③④⑤⑥⑦⑧⑨⑩⑪⑫⑬⑭⑮⑯⑰⑱⑲⑳",
}
_CHINESE_DIGITS = "", *"一二三四五六七八九"


def in_font(text: str, font: str) -> str:
    """Returns the characters that a font shows for ``text``."""
    symbols = _SYMBOLS.get(font.strip("'\" ").lower())
    if symbols is None:
        return text
    codes = (code - _PRIVATE_CODES.start if code in _PRIVATE_CODES else code for code in map(ord, text))
    return "".join(symbols.get(code, UNKNOWN if ord(" ") < code < len(_PRIVATE_CODES) else chr(code)) for code in codes)


def bullet(character: str, font: str) -> str:
    """Returns a list's bullet if it is a tick, a cross or a box, and otherwise :data:`BULLET`."""
    shown = in_font(character, font)
    return shown if shown and shown in "☐☒☑✓✔✗✘" else BULLET


def script(text: str, sign: str) -> str:
    """Returns text that is raised (``sign`` is "^") or lowered ("_"), such as "²" or "^(n+1)"."""
    core = text.strip()
    if set(core) <= set(_SCRIPTABLE):
        return text.translate(_SCRIPTS[sign])
    if _SAME_ON_BASELINE.fullmatch(core):
        return text
    return text.replace(core, f"{sign}({core})")


def numeral(number: int, first: str) -> str:
    """Spells a list's number in the sequence that begins with ``first``, such as "a", "I" or "01". '' shows no number."""
    kind = first.lower()
    if not first:
        return ""
    if kind == "i" and number in _SPELLED_NUMBERS:
        places = zip(f"{number:03}", ("cdm", "xlc", "ivx"), strict=True)
        text = "".join(_ROMAN_DIGITS[int(digit)].translate(str.maketrans("ivx", signs)) for digit, signs in places)
    elif kind in _ALPHABETS and number in _SPELLED_NUMBERS:
        rounds, index = divmod(number - 1, len(_ALPHABETS[kind]))
        text = _ALPHABETS[kind][index] * (rounds + 1)
    elif kind == "一" and 0 < number < 100:
        tens, ones = divmod(number, 10)
        text = (f"{_CHINESE_DIGITS[tens]}十".removeprefix("一") if tens else "") + _CHINESE_DIGITS[ones]
    else:
        text = f"{number:02}" if kind == "01" else str(number)
    return text.upper() if first.isupper() else text


def advance(counts: dict[int, int], level: int, start: int) -> None:
    """Counts an item in ``counts``, which has the current number of each level of a list. Deeper levels start again."""
    counts[level] = counts.get(level, start - 1) + 1
    for deeper in [one for one in counts if one > level]:
        del counts[deeper]


def integer(text: str | None, default: int = 0) -> int:
    """Returns the number with which an attribute begins."""
    number = re.match(r"\s*-?\d{1,12}", text or "")
    return int(number[0]) if number else default
