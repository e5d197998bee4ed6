"""``dcnr documents encoder``, and the offers of other commands to turn on search by meaning, or to take the default encoder."""

from __future__ import annotations

import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.base.platform import files
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import open_client
from dcnr.cli.hub import ask
from dcnr.cli.options import JsonOption, NetworkOption, YesOption
from dcnr.cli.show.output import print_result, size, warn
from dcnr.documents.encoder_pieces import SMALL_FIRST_PIECE
from dcnr.errors import DCNRError, UsageError
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.client.blocking import Client

_SIZE = "about 630 MiB"
ENCODER_FACTS = f"a download of {_SIZE}, license: Apache-2.0, and for its tokenizer the Gemma Terms of Use, https://ai.google.dev/gemma/terms"
"""Describes the default encoder without asking the Hub, whose field for the license also lacks the tokenizer's terms."""
_BY_MEANING = (
    "Search is by meaning and keywords, once a gateway has encoded the passages. Until then, it is by keywords."
)
_BY_KEYWORDS = f"Search is by keywords. `dcnr documents encoder` adds search by meaning (a download of {_SIZE})."
_LARGER = (
    "A larger encoder than this community's finds more answers, and takes three times as long to encode documents."
)


def encoder(
    model: Annotated[
        str,
        typer.Argument(help="A ModernBERT embedding model on the Hub, or its folder. Default: a multilingual one."),
    ] = "",
    off: Annotated[bool, typer.Option("--off", help="Search by keywords only.")] = False,
    yes: YesOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Turn on search by meaning, with an encoder for all gateways."""
    if off and model:
        raise UsageError("expected a model or --off, found both")
    with open_client(network) as net:
        id = net.set_encoder(None) if off else _install(net, model, yes=yes)
        _remember_choice(net)
    print_result(json, {"encoder": id}, _BY_MEANING if id else _BY_KEYWORDS)


def offer_encoder(net: Client, *, may_ask: bool, yes: bool) -> None:
    """Installs the default encoder if the user agrees, and says how documents are searched."""
    is_installed = (yes or may_ask) and _offer("Search by meaning finds more answers.", net, yes=yes)
    warn(_BY_MEANING if is_installed else _BY_KEYWORDS)


def offer_larger_encoder(net: Client, *, may_ask: bool) -> None:
    """Offers the default encoder to a producer at a terminal whose community has the small one, until she has chosen on this machine."""
    try:
        if not sys.stdin.isatty() or _choice_file(net).exists() or net.encoder_pieces()[:1] != [SMALL_FIRST_PIECE]:
            return
        net.check_encoder()
    except (DCNRError, OSError):
        return
    if not may_ask:
        warn(f"{_LARGER} `dcnr documents encoder` offers it.")
    elif _offer(f"{_LARGER} Search goes on meanwhile.", net, yes=False):
        warn(_BY_MEANING)
    else:
        _remember_choice(net)
        warn("The encoder stays as it is. `dcnr documents encoder` offers the larger one again.")


def _offer(reason: str, net: Client, *, yes: bool) -> bool:
    """Returns whether the default encoder was installed. A failure is only a warning."""
    from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER

    try:
        ask(f"{reason} Download the encoder {DEFAULT_ENCODER} ({ENCODER_FACTS})?", yes)
        return bool(_install(net, "", yes=True))
    except typer.Exit:  # The user has declined.
        pass
    except (DCNRError, OSError) as error:
        warn(f"The encoder was not added: {error}")
    return False


def _choice_file(net: Client) -> Path:
    status = net.status()
    return state_folder() / "documents" / f"{status.community or status.descriptor.peer}.encoder-chosen"


def _remember_choice(net: Client) -> None:
    with suppress(DCNRError, OSError):  # The offer is then repeated.
        file = _choice_file(net)
        files.make_private_folder(file.parent)
        file.touch()


def _install(net: Client, model: str, *, yes: bool) -> str:
    """Downloads, packs and stores an encoder, and returns its id."""
    from dcnr.compute.formats import hub
    from dcnr.compute.formats.encoder import pack_encoder, read_encoder_config
    from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER

    net.check_encoder()
    source = hub.located(model or DEFAULT_ENCODER)
    if not isinstance(source, Path):
        found = hub.find(*source)
        facts = f"a download of {size(found.size_bytes)} plus its tokenizer, license: {found.licence or 'not known'}"
        if found.name.casefold() == DEFAULT_ENCODER:
            facts = ENCODER_FACTS
        warn(f"Search by meaning needs the encoder {found.name} ({facts}). The store and gateways keep a smaller copy.")
        if hub.left_bytes(found):
            ask("Download it?", yes)
        read_encoder_config(hub.describe(found))  # The weights of an unsupported model need not be downloaded.
        with progress_bar() as progress:
            source = hub.download(found, progress)
    with tempfile.TemporaryDirectory() as folder, progress_bar() as progress:
        packed = Path(folder, "encoder")
        pack_encoder(source, packed)
        return net.set_encoder(packed, progress)
