"""Writes equations in MathML and in Office's OMML on one line, such as ``(a+b)/2``."""

from __future__ import annotations

from lxml.etree import _Element as Element

from dcnr.documents.readers.typography import script

_SCRIPTS = {
    **dict.fromkeys(("msup", "mover", "sSup", "limUpp"), "^"),
    **dict.fromkeys(("msub", "munder", "sSub", "limLow"), "_"),
    **dict.fromkeys(("msubsup", "munderover", "sSubSup"), "_^"),
}
"""The positions of the operands that follow the base."""
_SEPARATORS = {"mtable": "; ", "m": "; ", "eqArr": "; ", "mtr": ", ", "mr": ", ", "func": " "}
_UNSEEN = "annotation", "annotation-xml", "mphantom", "del"


def linear(element: Element) -> str:
    """Returns the text of an equation whose tags have no namespaces."""

    def setting(name: str, default: str) -> str:
        return str(next(iter(element.xpath(f"*[1]/{name}/@val")), default))

    tag = element.tag
    operands = [linear(one) for one in element if one.tag not in _UNSEEN and not one.tag.endswith("Pr")]
    match tag, operands:
        case _, []:
            return str(element.text or "")
        case _, [base, *scripts] if tag in _SCRIPTS:
            base = f"({base.strip()})" if "/" in base and base.endswith(" ") else base  # A bare fraction.
            return base + "".join(map(script, scripts, _SCRIPTS[tag]))
        case "f" | "mfrac", [above, below]:
            has_bar = setting("type", "") != "noBar" and element.get("linethickness") != "0"
            fraction = f"{_grouped(above)}/{_grouped(below)}" if has_bar else f"{above}; {below}"
            return f" {fraction} "
        case ("rad", [degree, base]) | ("mroot", [base, degree]):
            return f" {script(degree, '^')}√({base})"
        case "msqrt", _:
            return f"√({''.join(operands)})"
        case "nary" | "sPre", [below, above, base]:
            return f"{setting('chr', '∫' if tag == 'nary' else '')}{script(below, '_')}{script(above, '^')} {base}"
        case "d", _:
            return setting("begChr", "(") + setting("sepChr", "|").join(operands) + setting("endChr", ")")
        case "mfenced", _:
            return f"{element.get('open', '(')}{','.join(operands)}{element.get('close', ')')}"
        case "acc" | "bar", [base]:
            return _grouped(base) + setting("chr", "\u0302" if tag == "acc" else "\u0305")
    return _SEPARATORS.get(tag, "").join(operands)


def _grouped(text: str) -> str:
    return text if len(text) == 1 or text.isdecimal() else f"({text})"
