"""``dcnr serve``: one model behind the OpenAI-compatible API, with all that it needs."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.base.platform.durable import portable_name
from dcnr.cli.chat import running_network
from dcnr.cli.default_model import CONTEXT, default_model
from dcnr.cli.gateway import (
    KEYS,
    ApiKeyFileOption,
    CommunityKeys,
    Exposure,
    ServePrecisionOption,
    check_precision,
    open_keys,
    warn_of_plain_http,
)
from dcnr.cli.gpu import GpuOption, await_gpu
from dcnr.cli.hub import from_source, with_hub
from dcnr.cli.layers import precedence
from dcnr.cli.options import NetworkOption, YesOption
from dcnr.cli.show.output import say, warn
from dcnr.errors import AddressInUse, UsageError
from dcnr.runtime.home.addresses import parse_listen
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.client.blocking import Client


def serve(
    context: typer.Context,
    name: Annotated[
        str,
        typer.Argument(
            metavar="[MODEL]",
            help="A release, a model or a session, OWNER/NAME of the Hugging Face Hub, a folder with such a model, or a GGUF model as "
            "for `dcnr model import-gguf`. Default: as for `dcnr chat`.",
        ),
    ] = "",
    listen: Annotated[
        str | None, typer.Option(metavar="ADDR", help="HOST:PORT or PORT, in place of --host and --port.")
    ] = None,
    host: Annotated[
        str,
        typer.Option(
            help="Address to listen on. If other machines reach it, or in a community, requests need an API key."
        ),
    ] = "127.0.0.1",
    port: Annotated[int, typer.Option(min=0, max=65535, help="Port to listen on; 0 = any free one.")] = 8000,
    api_key_file: ApiKeyFileOption = None,
    serve_precision: ServePrecisionOption = "",
    gpu: GpuOption = False,
    yes: YesOption = False,
    network: NetworkOption = None,
) -> None:
    """Serve a model at an OpenAI-compatible API. If no network runs, one is started, and a model of the hub is downloaded after asking.

    The model stays loaded until Ctrl-C. For HTTPS and browsers of other origins, use `dcnr gateway`.
    """
    port_option = "--port"
    if listen is not None and _listen_applies(context):
        host, _, digits = parse_listen(listen).rpartition(":")
        port, port_option = int(digits), "port in --listen"
    listen = parse_listen(f"[{host}]:{port}" if ":" in host and not host.startswith("[") else f"{host}:{port}")
    check_precision(serve_precision)
    exposure, state = Exposure(listen=listen), state_folder()
    keys = open_keys(exposure.url(listen), api_key_file or (state / "gateway" / KEYS if exposure.needs_keys else None))
    from dcnr.cli.planning.community_training import forecast
    from dcnr.client.wiring import connect
    from dcnr.compute.formats.sources import is_published
    from dcnr.gateway.process import run_gateway
    from dcnr.gateway.web_server import listening

    is_folder = bool(name) and any(Path(name, file).is_file() for file in ("config.json", "adapter_config.json"))
    if not (is_folder or is_published(name)) and (name.startswith((".", "/", "~")) or name.lower().endswith(".gguf")):
        raise UsageError(
            f"{name}: expected a GGUF file, a folder with a Hugging Face model and its config.json, or the name of a model"
        )
    try:
        with listening(listen):  # A port that is taken is reported before a download.
            pass
    except AddressInUse as error:
        raise AddressInUse(f"{error}. Choose another {port_option}") from error
    with running_network(network, "this model", gpu=gpu) as (address, has_own_gpu):
        with connect(address) as net:
            if is_folder:
                target = _imported(net, Path(name), yes)
            else:
                target = with_hub(net, name or default_model(net, yes), yes, CONTEXT)
        warn(f"loading {target} on the network at {address}")

        def ready(url: str) -> None:
            warn_of_plain_http(url)
            say(f"serving {target} at {url}/v1 (Ctrl-C ends it)")
            if has_own_gpu:
                threading.Thread(target=await_gpu, args=(address,), name="gpu status", daemon=True).start()

        run_gateway(
            network=address,
            listen=listen,
            home=state / "serve" / portable_name(f"{host}-{port or os.getpid()}"),
            keys=keys,
            keys_for=CommunityKeys(state / "gateway").open,
            precision=serve_precision,
            model=target,
            # Clients ask for the name that was typed, such as one in Ollama, whose release may have another.
            model_aliases=(name, f"{name}:latest") if name not in ("", target) else (),
            warn=warn,
            ready=ready,
            forecast_training=forecast,
        )


def _listen_applies(context: typer.Context) -> bool:
    """Whether ``--listen`` overrides ``--host`` and ``--port``. Raises :class:`UsageError` if one configuration layer has both forms."""
    whole, parts = precedence(context, "listen"), max(precedence(context, "host"), precedence(context, "port"))
    if whole == parts:
        raise UsageError("give --listen HOST:PORT, or --host and --port, not both")
    return whole > parts


def _imported(net: Client, folder: Path, yes: bool) -> str:
    """Imports a model's folder, unless it is there already. Returns the name of its release."""
    try:
        return from_source(net, folder, yes=yes).release.name
    except UsageError as error:
        if error.reason_code != "name_refused":
            raise
        raise UsageError(
            f"{folder} cannot be imported under the folder's name ({error}). A release never changes: after an edit, rename the folder"
        ) from error
