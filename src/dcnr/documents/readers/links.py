"""Decides which targets of links are of use to a reader, and writes them after the links' texts."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from urllib.parse import unquote

from dcnr.documents.readers.doubts import LEFT_OUT

_WEB = re.compile(r"(?i)https?://([^/?#@\\\s]+)([/?#].*)?")
"""A web address without a user's name or password."""
_CONTACT = re.compile(r"(?i)(?:mailto|tel):(?://)?([^?;]+).*")
_TARGET_CHARACTERS = 300
_PHONE_DIGITS = 7
"""This many last digits identify a phone number, whose beginning has many spellings."""
_LINKS_PER_SITE = 20
_SITE_SHARE = 0.1
"""A site's addresses would drown a text if they are more than :data:`_LINKS_PER_SITE`, and longer than this share of it."""


class Links:
    """The links of a document whose text has ``characters``. What is left out is added to ``doubts``."""

    def __init__(self, urls: Iterable[str], characters: float, doubts: set[str]) -> None:
        self._doubts = doubts
        by_site: dict[str, set[str]] = defaultdict(set)
        for url in urls:
            if web := _WEB.fullmatch(url.strip()):
                by_site[web[1]].add(url)
        self._crowding_sites = set()
        for site, own in by_site.items():
            if len(own) > _LINKS_PER_SITE and sum(map(len, own)) > _SITE_SHARE * characters:
                self._crowding_sites.add(site)

    def suffix(self, url: str, shown: str) -> str:
        """Returns " (URL)" to follow a link's text, or '' if the target is of no use or the text ``shown`` around the link has it."""
        if web := _WEB.fullmatch(url.strip()):
            target = web[0].replace(" ", "%20")
            core = (web[1].lower().removeprefix("www.") + (web[2] or "")).rstrip("/")
        elif contact := _CONTACT.fullmatch(url.strip()):
            target = core = unquote(contact[1])
            if "@" not in target:
                core, shown = re.sub(r"\D", "", target)[-_PHONE_DIGITS:], re.sub(r"\D", "", shown)
        else:
            return ""
        if _comparable(core) in _comparable(shown):
            return ""
        if web and web[1] in self._crowding_sites:
            self._doubts.add(f"{LEFT_OUT}the targets of many links to one site")
        elif len(target) > _TARGET_CHARACTERS:
            self._doubts.add(f"{LEFT_OUT}very long targets of links")
        else:
            return f" ({target})"
        return ""


def _comparable(text: str) -> str:
    """Returns text without escapes, case and whitespace, because lines may divide an address."""
    return "".join(unquote(text).lower().split())
