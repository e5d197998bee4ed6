"""Takes the next step of a training request with the calls of ``dcnr train current --data community --lora`` and ``dcnr vote open``."""

from __future__ import annotations

from dcnr.client.community_data import APPROVED_EXAMPLES
from dcnr.client.connect import AsyncClient
from dcnr.model.lora import LoRA
from dcnr.model.recipe.hyperparameters import FAST, HOME
from dcnr.protocol import messages as m


async def advance(client: AsyncClient) -> None:
    """Creates the request's session, or opens its vote. It may be killed at any point, and may run on two servers at once. Raises the
    errors of those calls."""
    match await client.training_request():
        case {"phase": "preparing", "number": number, "session_name": name, "base": base, "nonce": nonce, **asked}:
            links = HOME if asked.get("home_links") else FAST
            run = await client.train(
                base, APPROVED_EXAMPLES, lora=LoRA(), links=links, name=name, nonce=nonce, told=_ignore
            )
            await client.document(m.ReportTraining(training=number, session=run.id))
        case {"phase": "opening", "waits": "", "number": number, "name": name, "session": session}:
            await client.open_vote(session, name=name, training=number)


def _ignore(remark: str) -> None:
    """Drops a remark about the examples, which may quote one, and so must not reach the server's log."""
