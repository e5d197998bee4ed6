"""``dcnr documents encoder``, and the offer of ``dcnr documents add`` to turn on search by meaning."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.hub import ask
from dcnr.cli.options import JsonOption, NetworkOption, YesOption
from dcnr.cli.show.output import print_result, size, warn
from dcnr.cli.show.progress import progress_bar
from dcnr.errors import DCNRError, UsageError

if TYPE_CHECKING:
    from dcnr.client.blocking import Client

ENCODER_SIZE = "about 210 MiB"
"""Size of the default encoder's download. It is a constant, so that the Hub is not contacted before the user agrees."""
_BY_MEANING = "Search is by meaning and keywords, once a gateway has fetched the encoder and encoded the passages."
_BY_KEYWORDS = f"Search is by keywords. `dcnr documents encoder` adds search by meaning (a download of {ENCODER_SIZE})."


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
    print_result(json, {"encoder": id}, _BY_MEANING if id else _BY_KEYWORDS)


def offer_encoder(net: Client, *, may_ask: bool, yes: bool) -> None:
    """Installs the default encoder if the user agrees, and says how documents are searched. A failure is only a warning."""
    from dcnr.answers.search.encoder import DEFAULT_ENCODER

    outcome = _BY_KEYWORDS
    if yes or may_ask:
        try:
            ask(f"Download an encoder ({DEFAULT_ENCODER}, {ENCODER_SIZE}) to search by meaning, too?", yes)
            _install(net, "", yes=True)
            outcome = _BY_MEANING
        except typer.Exit:  # The user has declined.
            pass
        except (DCNRError, OSError) as error:
            warn(f"The encoder was not added: {error}")
    warn(outcome)


def _install(net: Client, model: str, *, yes: bool) -> str:
    """Downloads, packs and stores an encoder, and returns its id."""
    from dcnr.answers.search.encoder import DEFAULT_ENCODER
    from dcnr.huggingface import hub
    from dcnr.huggingface.encoder import pack_encoder, read_encoder_config

    net.check_encoder()
    source = hub.located(model or DEFAULT_ENCODER)
    if not isinstance(source, Path):
        found = hub.find(*source)
        download = f"{size(found.size_bytes)} plus its tokenizer" if model else ENCODER_SIZE
        facts = f"a download of {download}, license: {found.licence or 'not known'}"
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
