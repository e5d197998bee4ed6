"""``dcnr chat``: a conversation with a model in the terminal."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.limits import LIMITS
from dcnr.base.privacy import Audience
from dcnr.cli.connection import find_network, up_note
from dcnr.cli.default_model import CONTEXT, default_model
from dcnr.cli.flags import adding, headings, parameter
from dcnr.cli.generate import SAMPLING, sampling_option
from dcnr.cli.gpu import GpuOption, await_gpu, restart_advice
from dcnr.cli.hub import with_hub
from dcnr.cli.options import AudienceOption, NetworkOption, YesOption
from dcnr.cli.show.output import printable, warn
from dcnr.errors import Unreachable
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.base.platform.loop_thread import LoopThread
    from dcnr.cli.conversation import ChatSettings, Conversation

MEMORY_SHARE = 0.75
"""Share of the available memory that is offered by a network started only for a chat."""


@headings({"Sampling (default: the model's own settings)": " ".join(SAMPLING)})
@adding([parameter(name, int if name == "top_k" else float, None, sampling_option(name)) for name in SAMPLING])
def chat(
    name: Annotated[
        str,
        typer.Argument(
            metavar="[MODEL]",
            help="A release, a model or a session, OWNER/NAME of the Hugging Face Hub, or a GGUF model as for `dcnr model import-gguf`. "
            "Default: the release that was promoted last, or else one from a short list.",
        ),
    ] = "",
    system: Annotated[str, typer.Option(help="System prompt: instructions for the model.")] = "",
    max_tokens: Annotated[
        int, typer.Option(min=1, max=LIMITS.integer_most, help="Maximum tokens per response.")
    ] = 2048,
    seed: Annotated[
        int | None,
        typer.Option(
            min=0, max=LIMITS.integer_most, help="The same seed gives the same responses. Default: a new one."
        ),
    ] = None,
    think: Annotated[
        bool, typer.Option("--think", help="Turn on thinking mode, if the model has one, and show its reasoning.")
    ] = False,
    audience: AudienceOption = Audience.TRUSTED,
    gpu: GpuOption = False,
    yes: YesOption = False,
    network: NetworkOption = None,
    **sampling: Any,
) -> None:
    """Chat with a model in the terminal. If no network runs, one is started for the conversation.

    Ctrl-C stops a response, Ctrl-D ends. From a pipe, each line is a message.
    """
    # No tokenizer reads half a character. This cannot be set after a read, such as the answer to "Download?".
    if isinstance(sys.stdin, io.TextIOWrapper):
        sys.stdin.reconfigure(errors="replace")
    with running_network(network, "this conversation", gpu=gpu) as (address, has_own_gpu):
        from dcnr.cli.conversation import ChatSettings
        from dcnr.cli.show.conversing import Terminal
        from dcnr.client.wiring import connect
        from dcnr.community.membership.names import Names
        from dcnr.compute.inference.chat.output import has_thinking_switch, reasoning_markers
        from dcnr.compute.inference.chat.templates import no_template_warning

        with connect(address) as net:
            target = with_hub(net, name or default_model(net, yes), yes, CONTEXT)
            names = Names(net.nodes())
        settings = ChatSettings(
            system=system,
            max_tokens=max_tokens,
            sampling={setting: value for setting, value in sampling.items() if value is not None},
            seed=seed,
            think=think,
        )
        with _conversation(address, target, settings, audience) as (loop, conversation):
            model = loop.run(conversation.model())
            if not (template := model.chat_template):
                warn(no_template_warning(target, model.origin))
            elif think and not (has_thinking_switch(template) or reasoning_markers(template, "")):
                warn(f"--think has no effect, because the chat template of {target} has no thinking mode")
            if has_own_gpu and seed is None:
                await_gpu(address, lambda: loop.run(conversation.model()))
            if sys.stdin.isatty():
                switch = ". Thinking is off: --think turns it on" if has_thinking_switch(template) and not think else ""
                warn(f"talking to {target}: Ctrl-C stops a response, Ctrl-D ends{switch}")
            Terminal(loop, conversation, names).talk()


@contextmanager
def running_network(given: str | None, purpose: str, *, gpu: bool) -> Iterator[tuple[str, bool]]:
    """Yields the address of a network, and whether it was started with ``gpu``. If none runs, starts one for the duration of the block, in
    the home folder of `dcnr up`."""
    try:
        address = find_network(given)
    except Unreachable:
        address = ""
    if address:
        if gpu:
            from dcnr.client.wiring import connect

            with connect(address) as net:
                advice = restart_advice(net.nodes())
            unchanged = "note: the network runs already, and `dcnr explain MODEL` says whether its GPU serves"
            warn(printable(f"warning: {advice}") if advice else unchanged)
        yield address, False
        return
    from dcnr.base.platform.available_memory import available_bytes
    from dcnr.runtime.local.supervisor import LocalNetwork, PNodeSetup

    warn(f"no network is running on this machine: starting one for {purpose}")
    home = state_folder() / "up"
    # Not at a low priority, because a person waits for it. Sessions that resume meanwhile yield the processor to inference.
    local = LocalNetwork(home, 1, memory_bytes=int(MEMORY_SHARE * available_bytes()), pnode_setup=PNodeSetup(gpu=gpu))
    with up_note("", home), local, up_note(local.address, home):
        yield local.address, gpu


@contextmanager
def _conversation(
    address: str, target: str, settings: ChatSettings, audience: Audience
) -> Iterator[tuple[LoopThread, Conversation]]:
    from dcnr.base.platform.loop_thread import LoopThread
    from dcnr.cli.conversation import Conversation
    from dcnr.client.wiring import connect_async
    from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
    from dcnr.gateway.text_models import TextModels

    loop, stack = LoopThread(), AsyncExitStack()

    async def begin() -> Conversation:
        client = await stack.enter_async_context(connect_async(address))
        templates = await stack.enter_async_context(ChatTemplates())
        models = await stack.enter_async_context(TextModels(client, templates, warn=warn, audience=audience))
        return Conversation(models, target, settings)

    try:
        yield loop, loop.run(begin())
    finally:
        loop.run(stack.aclose())
        loop.stop()
