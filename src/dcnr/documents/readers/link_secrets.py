"""Removes from the web addresses in a text what may belong to one person: passwords, tokens and mail addresses.

Every member can read a passage, and such an address may log in, unsubscribe or show its recipient's data. A token
cannot be told from a public id by its form, so all that looks random goes, except the ids of a few sites for sharing.
"""

from __future__ import annotations

import re
from urllib.parse import unquote

from dcnr.documents.readers.doubts import LEFT_OUT

PERSONAL_LINKS = f"{LEFT_OUT}parts of links that may be personal"
_OUTSIDE = r"\s<>\"()、。，；：！？（）「」『』【】《》"
"""The characters that end an address."""
_GLUED_PROSE = r"(?<=[a-z\d])[\u0e00-\u0eff\u3040-\u30ff\u4e00-\u9fff\uac00-\ud7a3](?!\w{0,40}+(?:\.[a-z]+)?[/?&=#])"
"""The first letter after an address in Thai, Lao, Japanese, Chinese or Korean, which put no space there. If a
separator follows soon, the letter is part of the address."""
ADDRESS = re.compile(
    r"(?i)(?<![a-z\d_@.-])(?:(?P<scheme>[a-z]{2,10}://)(?P<user>[^\s/?#]*@)?"
    r"|(?=www\.|[a-z\d-]++(?:\.[a-z\d-]++)*?\.[a-z]{2,}[/?]))"
    rf"(?P<host>[^/?#{_OUTSIDE}]++)(?P<rest>(?:(?!{_GLUED_PROSE})[^{_OUTSIDE}]|\([^{_OUTSIDE}]*\))*+)"
)
"""A web address, with or without its scheme."""
_PART = re.compile(r"([/?#&;]*)([^/?#&;=]*)(=[^?#&;]*)?")
"""A segment of a path or fragment, or a parameter: the separator before it, its name, and its value with "="."""
_CUT = "…"
_WRAPPED_CHARACTERS = 50
"""An address of this length may have been divided by the end of a line."""
_UNFINISHED = re.compile(r"[/&%-]\Z|\d[A-Za-z]|[A-Za-z]\d|[a-z][A-Z]|\d{6}")
_NEXT_WORD = re.compile(r"[ ]?\n?(?:> ?)*([\w%=&?/.#~+-]{6,})", re.ASCII)
_SECRET_NAME = re.compile(
    r"(?i).*(token|secret|passw(or)?d|passcode|signature|credential|session_?id|sessid|api_?key|access_?key|e-?mail)s?"
    r"|(access|auth|login)?_?code"
    r"|(.*[_.-])?(key|auth|sig|pwd?|pass|pin|otp|jwt|hash|sid|session|uid|eid|subscriber|recipient)(_?id)?"
)
"""The names of parameters whose value is personal, whatever it looks like."""
_PERSONAL_ACTION = re.compile(
    r"(?i)(?<![a-z])(unsub\w*|opt-?out|abmeld\w*|austragen|de?sabonn\w*|desinscri\w*|subscri(ption|ber)s?"
    r"|afmeld\w*|uitschrijv\w*|disiscri\w*|descadastr\w*|baja|avregistr\w*|wypis\w*|odhlas\w*|odjav\w*"
    r"|preferences|reset|confirm\w*|verif\w*|activat\w*|log-?in|sign-?in"
    r"|magic\w*|o?auth|token|invite|rsvp|callback)(?![a-z])"
)
"""Words of an address after which even a short code is personal."""
_CODE = re.compile(r"(?!(19|20)\d\d\b)(?=.*\d)[^\W_]{5,}|[^\W_]{20,}")
_PUBLIC_ID = re.compile(
    r"(?i)(www\.|m\.)?(youtu\.be/|youtube\.com/(watch\?v=|playlist\?list=|embed/|live/|shorts/|channel/)"
    r"|forms\.gle/|(maps\.app\.)?goo\.gl/"
    r"|(docs|drive)\.google\.com/(\w+/)+?d/(e/)?|drive\.google\.com/drive/folders/|open\.spotify\.com/\w+/"
    r"|forms\.office\.com/[er]/|doodle\.com/([a-z-]+/)+|discord\.(gg|com/invite)/|chat\.whatsapp\.com/"
    r"|books\.google\.[a-z.]+/books\?id=|amazon\.[a-z.]+/([^/]+/)?dp/)[\w-]+"
    r"|(www\.)?(git(hub|lab)\.com|codeberg\.org|(dx\.)?doi\.org|[\w.]*wiki[mp]edia\.org|google\.[a-z.]+/maps)/[^?#]*"
)
"""The beginning of an address with an id that is the same for everybody."""
_MAIL_ADDRESS = re.compile(r"\w@[\w-]+\.[a-z]", re.IGNORECASE)
_TOKEN = re.compile(
    r"(?i)(?<![a-z\d])(?:[\da-f]{8}(?:-[\da-f]{4}){3}|(?=\d*[a-f])(?=[a-f]*\d)[\da-f]{10,}+(?![a-z])|\d{20}|[a-z\d]{32}"
    r"|(?=[a-z\d]{15})[a-z]*+\d++[a-z]++\d++[a-z])"
)
"""A UUID, a hexadecimal or very long number, a run too long for a word, or one with digits between its letters."""
_PIECE = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|\d+")
_WORD = re.compile(r"(?i)(?=.*[aeiouy])(?!.*[^aeiouy]{6})[a-z]{3,}|(19|20)\d{2,6}|to|of|in|on")
_RANDOM_CHARACTERS, _RANDOM_PIECES = 10, 4
"""Least length of a token, and least number of its pieces that are no words."""


def without_secrets(text: str, doubts: set[str]) -> str:
    """Returns a text whose addresses have no personal parts. Adds to ``doubts`` if any is removed."""
    if "/" not in text and "?" not in text:
        return text
    pieces, position = [], 0
    while address := ADDRESS.search(text, position):
        rest = address["rest"].rstrip(".,;:!?'”’]*")
        end = address.start("rest") + len(rest)
        if rest.endswith("=") or (end - address.start() >= _WRAPPED_CHARACTERS and _UNFINISHED.search(rest[-8:])):
            while (word := _NEXT_WORD.match(text, end)) and _is_random(word[1]) and "//" not in word[1]:
                rest, end = rest + word[1], word.end()
        shared = _shared_part(address["host"], rest)
        if address["user"] or shared != rest:
            doubts.add(PERSONAL_LINKS)
            pieces += [text[position : address.start()], address["scheme"] or "", address["host"], shared]
        else:
            pieces.append(text[position:end])
        position = end
    return "".join(pieces) + text[position:]


def _shared_part(host: str, rest: str) -> str:
    """Returns what follows the host without the values of personal parameters. It ends before a personal segment."""
    public = _PUBLIC_ID.match(host + rest)
    kept = rest[: max(0, public.end() - len(host))] if public else ""
    is_personal = bool(_PERSONAL_ACTION.search(host))
    parts: list[tuple[str, str, str]] = _PART.findall(rest[len(kept) :])
    for separator, name, value in parts:
        if _is_secret(unquote(name), is_personal and not value):
            return kept + separator + _CUT
        is_personal = is_personal or bool(_PERSONAL_ACTION.search(name))
        if value[1:] and (_SECRET_NAME.fullmatch(name) or _is_secret(unquote(value[1:]), is_personal)):
            value = f"={_CUT}"
        is_personal = is_personal or bool(_PERSONAL_ACTION.fullmatch(value[1:]))
        kept += separator + name + value
    return kept


def _is_secret(value: str, is_personal: bool) -> bool:
    """Whether a segment or a value is personal. ``is_personal``: the address has named a personal action."""
    if inner := ADDRESS.fullmatch(value):  # The target of a redirection.
        return bool(inner["user"]) or _shared_part(inner["host"], inner["rest"]) != inner["rest"]
    return bool(_MAIL_ADDRESS.search(value) or _is_random(value) or (is_personal and _CODE.match(value)))


def _is_random(value: str) -> bool:
    """Whether a text has a token: a known form, or letters and digits that alternate without forming words."""
    if _TOKEN.search(value):
        return True
    runs = [_PIECE.findall(run) for run in re.findall(r"[A-Za-z\d]+", unquote(value))]
    mixed = [piece for run in runs if len(run) > 2 for piece in run]
    noise = [piece for piece in mixed if not _WORD.fullmatch(piece)]
    return sum(map(len, mixed)) >= _RANDOM_CHARACTERS and len(noise) >= max(_RANDOM_PIECES, len(mixed) / 2)
