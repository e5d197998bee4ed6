"""Shows a value in a spreadsheet's number format, such as ``#,##0.00 "€"`` or ``d mmm yyyy`` (ECMA-376, part 1, 18.8.31).

A workbook does not store its reader's language, so names and decimal marks are English.
"""

from __future__ import annotations

import operator
import re
from datetime import datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from fractions import Fraction
from functools import cache

SIGN = re.compile(r"[-−–(▼]")
"""What shows that a number is negative."""
_COLOR = re.compile(r"(?i)\[(black|blue|cyan|green|magenta|red|white|yellow|color ?\d+)\]")
_TOKEN = re.compile(r'(?is)"[^"]*"|[\\_*].|\[.*?\]|general|am/pm|a/p|e[+-]|y+|m+|d+|h+|s+|(?<=s)\.0+|.')
_DATE_TOKEN = re.compile(r"(?i)[ymdhs]+|\[[hms]+\]")
_CONDITION = re.compile(r"\[([<>=]+)(-?[\d.]+)\]")
_COMPARE = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge, "=": operator.eq}
_PADDING = {"0": "0", "#": "", "?": ""}
"""What each placeholder shows where a number has no digit."""
_NAMES = {"yy": "%y", "yyyy": "%Y", "mmm": "%b", "mmmm": "%B", "mmmmm": "%b", "ddd": "%a", "dddd": "%A", "am/pm": "%p"}
_SECONDS = {"d": 86400, "h": 3600, "m": 60, "s": 1}


def shown(value: float | str, code: str, epoch: datetime) -> str:
    """Returns a cell's text. Dates count days from ``epoch``. Raises ValueError or ArithmeticError if ``code`` cannot show it."""
    sections = _sections(code)
    if isinstance(value, str):
        if "@" not in sections[-1] and not sections[3:]:
            return value
        return "".join(value if token == "@" else _literal(token) for token in sections[-1])
    is_negative = value < 0
    tokens, value = _section_for(value, [one for one in sections if "@" not in one] or [["General"]])
    has_only_color = any(map(_COLOR.fullmatch, tokens)) and not SIGN.search("".join(map(_literal, tokens)))
    sign = "-" if value < 0 or (is_negative and has_only_color) else ""
    places = [at for at, token in enumerate(tokens) if token in _PADDING]
    if not places and any(map(_DATE_TOKEN.fullmatch, tokens)):
        return sign + _date(abs(value), tokens, epoch)
    number = Decimal(f"{abs(value):.15g}") * 100 ** tokens.count("%")  # Spreadsheets keep 15 digits.
    if not places:
        general = f"{abs(value):.{10 if value % 1 else 15}g}"
        return sign + "".join(general if token.lower() == "general" else _literal(token) for token in tokens)
    start, end = places[0], places[-1] + 1
    if tokens[start - 1 : start] == ["."]:
        start -= 1
    while end < len(tokens) and tokens[end] in ",/123456789":
        end += 1
    digits = _number(number, tokens[start:end])
    if not re.search("[1-9]", digits):
        sign = ""
    return "".join([sign, *map(_literal, tokens[:start]), digits, *map(_literal, tokens[end:])])


@cache
def _sections(code: str) -> list[list[str]]:
    """Returns the tokens of a format's sections: by default for positive numbers, negative ones, zero, and text."""
    sections: list[list[str]] = [[]]
    for token in _TOKEN.findall(code or "General"):
        if token == ";":
            sections.append([])
        else:
            sections[-1].append(token)
    return sections


def _section_for(value: float, sections: list[list[str]]) -> tuple[list[str], float]:
    """Returns the section that applies, and the value, without its sign if the section stands for that."""
    defaults = [(">" if sections[2:] else ">=", "0"), ("<", "0")]
    for tokens, default in zip(sections[:-1], defaults, strict=False):
        comparison, limit = next(iter(_CONDITION.findall("".join(tokens))), default)
        if _COMPARE.get(comparison, operator.ne)(value, float(limit)):
            return tokens, abs(value) if (comparison, limit) == ("<", "0") else value
    is_for_negatives = len(sections) == 2 and not _CONDITION.search("".join(sections[0]))
    return sections[:3][-1], abs(value) if is_for_negatives else value


def _literal(token: str) -> str:
    match token[0]:
        case '"':
            return token[1:-1]
        case "\\":
            return token[1:]
        case "_" | "*":  # Padding.
            return " "
        case "[":  # A currency with its locale, as in [$€-407], or else a color or condition.
            return token[2:-1].partition("-")[0] if token.startswith("[$") else ""
    return token


def _number(number: Decimal, tokens: list[str]) -> str:
    pattern = "".join(tokens)
    if "/" in tokens and "?" in tokens:
        below = pattern.partition("/")[2]
        denominator = (
            int(below) if below.isdecimal() else Fraction(number).limit_denominator(10 ** len(below) - 1).denominator
        )
        parts = int((number * denominator).to_integral_value(ROUND_HALF_UP))
        whole, rest = divmod(parts, denominator) if " " in pattern else (0, parts)
        return f"{whole or ''} {rest}/{denominator}" if rest else str(whole)
    if scientific := re.fullmatch(r"(?i)[0#]*\.?([0#]*)e[+-][0#]+", pattern):
        return f"{float(number):.{len(scientific[1])}E}"
    number /= 1000 ** (len(pattern) - len(pattern.rstrip(",")))
    point = tokens.index(".") if "." in tokens else len(tokens)
    decimals = [token for token in tokens[point:] if token in _PADDING]
    digits, _, fraction = f"{number.quantize(Decimal(10) ** -len(decimals), ROUND_HALF_UP):f}".partition(".")
    fraction = fraction.rstrip("0").ljust(decimals.count("0"), "0")
    if re.search("[0#?],[0#?]", pattern):
        text = f"{int(digits):,}"
    else:  # Placeholders are filled from the right, around literals such as the dashes of a phone number.
        digits, text = digits.lstrip("0"), ""
        for token in reversed(tokens[:point]):
            if token in _PADDING:
                digits, text = digits[:-1], (digits[-1:] or _PADDING[token]) + text
            elif token != ",":
                text = _literal(token) + text
        text = digits + text
    return f"{text}.{fraction}" if fraction else text


def _date(days: float, tokens: list[str], epoch: datetime) -> str:
    codes = [token.lower().replace("a/p", "am/pm") for token in tokens]
    if {"b", "e", "g"} & set(codes):
        raise ValueError("the calendar is not the Gregorian one")
    decimals = max(len(code) - 1 if code.startswith(".0") else 0 for code in codes)
    seconds = round(days * _SECONDS["d"], decimals)
    moment = epoch + timedelta(seconds=seconds)
    hour = int(f"{moment:%I}") if "am/pm" in codes else moment.hour
    numbers = {"y": moment.year, "m": moment.month, "d": moment.day, "h": hour, "s": moment.second}
    units = [code.lstrip("[")[0] if _DATE_TOKEN.fullmatch(code) else "" for code in codes]
    text = ""
    for at, (code, unit) in enumerate(zip(codes, units, strict=True)):
        if code in _NAMES:
            text += moment.strftime(_NAMES[code])
        elif code.startswith(".0"):
            text += f".{moment:%f}"[: len(code)]
        elif not unit:
            text += _literal(tokens[at])
        elif code.startswith("["):  # Elapsed time.
            text += str(int(seconds // _SECONDS[unit])).zfill(len(code.strip("[]")))
        elif unit == "m" and ("".join(units[:at]).endswith("h") or "".join(units[at:]).startswith("ms")):
            text += str(moment.minute).zfill(len(code))
        else:
            text += str(numbers[unit]).zfill(len(code))
    return text
