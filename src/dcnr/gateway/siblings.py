"""The community's gateways, those of its servers and its standbys. A member's page may call any of them when its own does not answer."""

from __future__ import annotations

import re
from ipaddress import ip_address
from urllib.parse import urlsplit

from dcnr.community.membership.reachability import is_ip
from dcnr.protocol import messages as m

_URL = re.compile(r"(https?://[a-z0-9.-]+(?::[0-9]+)?)(?:/[A-Za-z0-9._~/-]*)?")
"""A gateway's address that is safe in a header and in HTML, with its origin as a group. Standbys choose theirs."""


def siblings_in(people: m.PersonList) -> dict[str, str]:
    """Returns the origin of each gateway by its URL; nothing if there is only one gateway."""
    urls = (people.url, *people.server_urls, *people.standby_urls)
    # An HTTPS page could not call plain HTTP.
    scheme = "https:" if people.url.startswith("https:") else "http"
    origins = {url: match[1] for url in urls if (match := _URL.fullmatch(url)) and url.startswith(scheme)}
    return origins if len(origins) > 1 else {}


def without_homes(siblings: dict[str, str]) -> dict[str, str]:
    """Leaves out the gateways at IP addresses if the first one has a name and HTTPS. Every visitor on the internet would learn the address
    of a member's home, whose certificate no browser knows."""

    def is_home(url: str) -> bool:
        host = urlsplit(url).hostname or ""
        return is_ip(host) and not ip_address(host).is_loopback

    first = next(iter(siblings), "")
    if is_home(first) or not first.startswith("https:"):
        return siblings
    return {url: origin for url, origin in siblings.items() if not is_home(url)}
