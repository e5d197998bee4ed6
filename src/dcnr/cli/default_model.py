"""Chooses the model of ``dcnr chat`` and ``dcnr serve`` if none is named."""

from __future__ import annotations

import shutil
import sys
from typing import TYPE_CHECKING

from dcnr.cli.founding.questions import prompt
from dcnr.cli.hub import with_hub
from dcnr.cli.show.output import size, warn
from dcnr.errors import UsageError
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.client.blocking import Client

DEFAULT = "HuggingFaceTB/SmolLM2-1.7B-Instruct"
SMALLEST = "HuggingFaceTB/SmolLM2-360M-Instruct"
OFFERED = (DEFAULT, "HuggingFaceTB/SmolLM3-3B", SMALLEST)
"""The models that are offered for download. All have run with real weights, have the Apache 2.0 license, and are not gated."""
FORMER_DEFAULT = "Qwen/Qwen3-0.6B"
CONTEXT = 2048
"""Declared input length, and so least context, of a model that is downloaded for a chat."""
_BFLOAT16_BYTES = 2
_NETWORK_COPIES = 2
"""Copies of the weights that a local network keeps on the disk: in the store, and in the PNode's cache."""


def default_model(net: Client, yes: bool) -> str:
    """Returns the release promoted last if it has a tokenizer, else a default model that is there already, else one that is now chosen and
    imported. ``yes``: take the proposed one without a question."""
    from dcnr.compute.formats import hub
    from dcnr.protocol.session.release import CURRENT

    releases = net.releases()
    if any(known.current and known.release.reads for known in releases):
        return CURRENT
    imported = {known.release.name for known in releases}
    if FORMER_DEFAULT in imported or hub.is_downloaded(FORMER_DEFAULT):
        return with_hub(net, FORMER_DEFAULT, yes, CONTEXT)
    for name in OFFERED:
        if name in imported:
            return name
    proposed = _show_offers(net)
    if yes or not sys.stdin.isatty():
        return with_hub(net, proposed, yes, CONTEXT)
    _, chosen = prompt("Download which one? Ctrl-C cancels.", _parse_number, str(OFFERED.index(proposed) + 1))
    return with_hub(net, chosen, yes=True, context_most=CONTEXT)


def _show_offers(net: Client) -> str:
    """Lists the offered models with their sizes, without asking the hub. Returns the default if it fits, or else the smallest."""
    from dcnr.cli.planning.candidates import usable
    from dcnr.cli.planning.recommended import FOR_COMMUNITIES, unquantized
    from dcnr.cli.planning.suggestions import serving_forecast
    from dcnr.compute.formats import hub

    state = state_folder()
    free_bytes = shutil.disk_usage(next(folder for folder in (state, *state.parents) if folder.exists())).free
    pnodes, width, proposed = usable(net.nodes()), max(map(len, OFFERED)), SMALLEST
    warn("These models have the Apache 2.0 license. For any other, add its name to the command.")
    for number, name in enumerate(OFFERED, 1):
        model = unquantized(FOR_COMMUNITIES[name], CONTEXT)
        serving, weight_bytes = serving_forecast(model, pnodes), model.parameter_count * _BFLOAT16_BYTES
        download_bytes = 0 if hub.is_downloaded(name) else weight_bytes
        disk_bytes = download_bytes + _NETWORK_COPIES * weight_bytes
        facts = f"download {size(download_bytes)}, disk {size(disk_bytes)}, memory {size(serving['memory_bytes'])}"
        if serving["placement"] is None:
            facts += " (too little memory)"
        elif disk_bytes > free_bytes:
            facts += " (too little disk space)"
        elif name == DEFAULT:
            proposed = name
        warn(f"  {number}  {name:<{width}}  {facts}")
    return proposed


def _parse_number(text: str) -> str:
    """Returns the offered model with this number. Raises :class:`UsageError`."""
    if not (text.isdecimal() and 1 <= int(text) <= len(OFFERED)):
        raise UsageError(f"expected a number from 1 to {len(OFFERED)}, found {text!r}")
    return OFFERED[int(text) - 1]
