"""Decides whether the name in a command means a network's own model or a published one, and whether that is imported already."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dcnr.compute.formats import hub
from dcnr.compute.formats.gguf.sources import GgufSource
from dcnr.compute.formats.sources import (
    hub_source,
    is_published,
    local_gguf,
    manifest_of,
    manifests_of,
    means_gguf,
    not_found,
)
from dcnr.errors import Unavailable, UnknownName
from dcnr.ids import sha256_of

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.compute.formats.gguf.importing import GgufImport
    from dcnr.protocol.session.release import ReleaseInfo


def outside_network(target: str, net: Client | None) -> str | hub.OnHub | GgufSource:
    """Returns the model that a command's argument means, or the name under which it is to be looked up on the network.

    A GGUF file comes first, then the network, a folder with GGUF files, Ollama and the hub.
    """
    name, revision = hub.hub_name(target)
    if not (is_published(target) or means_gguf(target) or manifests_of(target)):
        return target
    if net is not None and not revision and not os.path.isfile(target) and _knows(net, name or target):
        known = exact_release(net, name or target)
        # A name in Ollama may mean another file by now.
        if known is None or "ollama" not in known.release.origin or not manifest_of(target):
            return name or target
    try:
        if local := local_gguf(target):
            return local
        if not name:
            raise not_found(target)
        return hub_source(name, revision)
    except (UnknownName, Unavailable) as error:
        raise type(error)(f"there is no file, model or release {name or target!r}, and {error}") from error


def exact_release(net: Client, name: str) -> ReleaseInfo | None:
    """Returns the release with this name, and not one whose id begins with it."""
    known = net.named_release(name)
    return known if known is not None and known.release.name == name else None


def release_among(model: GgufImport, releases: Sequence[ReleaseInfo]) -> ReleaseInfo | None:
    """Returns the existing release that an import of ``model`` can reuse. ``releases``: those of the same GGUF file, oldest first.

    The file's name means the newest release that was given a chat template, so giving another template always needs a new release.
    """
    from dcnr.compute.formats.gguf.importing import GIVEN_TEMPLATE  # It needs the optional package gguf.

    tokenizer = sha256_of(model.tokenizer)
    fitting = [known for known in releases if known.release.reads == tokenizer]
    chosen = [known for known in fitting if GIVEN_TEMPLATE in known.release.origin]
    if chosen and GIVEN_TEMPLATE not in model.origin:
        return chosen[-1]
    candidates = chosen[-1:] or fitting
    return next((known for known in candidates if known.release.chat_template == model.chat_template), None)


def _knows(net: Client, name: str) -> bool:
    if any(name in (session.name, session.network_name) for session in net.sessions()):
        return True
    return any(name == known.name for known in net.networks()) or exact_release(net, name) is not None
