"""The addresses of personal links and join links, which commands and the organizers' page hand out."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlencode

JOIN = "#join="


def personal_links(key: str, base: str, gateways: Sequence[str]) -> list[str]:
    """Returns a person's link at the address ``base``, which names the community's other ``gateways``, and then one at each of those."""
    others = [url for url in dict.fromkeys(gateways) if url != base]
    # The key comes first, where the pages of older gateways expect it.
    fragment = urlencode([("key", key), *(("standby", url) for url in others)], safe=":/")
    return [f"{base}/#{fragment}", *(f"{url}/#key={key}" for url in others)]


def join_links(secret: str, base: str, servers: Sequence[str]) -> list[str]:
    """Returns a join link at the address ``base``, and then one at each other server."""
    return [f"{url}/{JOIN}{secret}" for url in dict.fromkeys((base, *servers))]
