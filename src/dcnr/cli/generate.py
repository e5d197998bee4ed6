"""``dcnr generate``: text from a trained model."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.limits import LIMITS
from dcnr.base.privacy import Audience
from dcnr.cli.connection import open_client
from dcnr.cli.hub import with_hub
from dcnr.cli.options import AudienceOption, JsonOption, NetworkOption, YesOption
from dcnr.cli.show.output import print_json, say_generated, warn
from dcnr.model.recipe.recipe import check_sampling_seed
from dcnr.model.requests import RANGES

if TYPE_CHECKING:
    from dcnr.protocol.messages import SessionInfo
    from dcnr.protocol.session.release import ReleaseInfo

SAMPLING = {
    "temperature": "Sampling temperature; 0 = greedy decoding.",
    "top_p": "Sample from the most likely tokens with this total probability.",
    "top_k": "Sample from this many most likely tokens; 0 = all.",
    "min_p": "Leave out tokens with less than this share of the most likely one's probability.",
    "repetition_penalty": "Above 1, tokens that have occurred become less likely.",
}
"""The help of each sampling setting."""


def sampling_option(name: str) -> Any:
    """Declares the flag of a sampling setting, with the range that the protocol allows."""
    return typer.Option(min=RANGES[name].least, max=RANGES[name].most, help=SAMPLING[name])


def generate(
    target: Annotated[
        str,
        typer.Argument(
            metavar="MODEL",
            help="A model, a session or a release: its name, its id, or the beginning of its id. OWNER/NAME can also be a model of the "
            "Hugging Face Hub.",
        ),
    ],
    prompt: Annotated[str, typer.Argument(help="The text to continue.")],
    max_tokens: Annotated[
        int, typer.Option(min=1, max=LIMITS.integer_most, help="Maximum number of tokens to generate.")
    ] = 64,
    temperature: Annotated[float, sampling_option("temperature")] = 0.8,
    top_p: Annotated[float, sampling_option("top_p")] = 1.0,
    seed: Annotated[int, typer.Option(help="The same seed gives the same text.")] = 0,
    audience: AudienceOption = Audience.TRUSTED,
    yes: YesOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Continue a text with a trained model. Uses a release, or the newest checkpoint of the model's newest session."""
    from dcnr.client.requests import check_prompt

    check_sampling_seed(seed)
    check_prompt(prompt)
    with open_client(network) as net:
        info = net.trained(with_hub(net, target, yes))
        id, source, description = _weights_source(info)
        pieces = net.generate(id, prompt, max_tokens, temperature, top_p, seed, audience=audience)
        if json:
            text = "".join(pieces)
            print_json({**source, "prompt": prompt, "text": text})
            return
        warn(description)
        # Print the prompt with the first piece, so that a refused prompt is not printed.
        say_generated(prompt + next(pieces, ""))
        for piece in pieces:
            say_generated(piece)
        say_generated("\n")


def _weights_source(info: SessionInfo | ReleaseInfo) -> tuple[str, dict[str, Any], str]:
    """Identifies the session or release whose weights are used: its id, fields for ``--json``, and a description."""
    from dcnr.protocol.session.release import ReleaseInfo

    if isinstance(info, ReleaseInfo):
        return info.id, {"release": info.id, "name": info.release.name}, f"release {info.release.name}"
    facts = {"session": info.session, "step": info.committed_step}
    return info.session, facts, f"{info.shown_model}, session {info.session[:8]}, step {info.committed_step}"
