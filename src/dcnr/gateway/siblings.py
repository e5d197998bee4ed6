"""The community's gateways, those of its servers and its standbys. A member's page may call any of them when its own does not answer."""

from __future__ import annotations

import re

from dcnr.protocol import messages as m

_URL = re.compile(r"(https?://[a-z0-9.-]+(?::[0-9]+)?)(?:/[A-Za-z0-9._~/-]*)?")
"""A gateway's address that is safe in a header and in HTML, with its origin as a group. Standbys choose theirs."""


def siblings_in(people: m.PersonList) -> dict[str, str]:
    """Returns the origin of each gateway by its URL; nothing if there is only one gateway."""
    urls = (people.url, *people.server_urls, *people.standby_urls)
    # An HTTPS page could not call plain HTTP, and every visitor would learn the address of a member's home.
    scheme = "https:" if people.url.startswith("https:") else "http"
    origins = {url: match[1] for url in urls if (match := _URL.fullmatch(url)) and url.startswith(scheme)}
    return origins if len(origins) > 1 else {}
