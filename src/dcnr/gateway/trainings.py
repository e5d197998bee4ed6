"""The endpoints with which organizers train the community's model, end its vote, promote the winner, and roll back."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request

from dcnr.compute.completions.fields import Fields
from dcnr.gateway.contributions import JSON, NUMBER_MOST, people_of
from dcnr.gateway.organizers import as_organizer, organizer_route
from dcnr.protocol import messages as m


async def _model(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.GetTraining(overview=True))


async def _forecast(request: Request, fields: Fields) -> dict[str, Any]:
    reply = await as_organizer(request, m.GetTraining(overview=True, measure=True))
    forecast = people_of(request).forecast_training
    if forecast is None or reply["current"] is None:
        return {"expected_s": None, "lacks_memory": False, "home_links": None}
    examples = reply["examples"]["approved"] + reply["gate_examples"]
    return await forecast(reply["current"]["id"], examples, reply["mean_characters"])


async def _train(request: Request, fields: Fields) -> dict[str, Any]:
    nonce, home_links = fields.text("nonce"), fields.flag("home_links")
    return await as_organizer(request, m.RequestTraining(id=nonce, home_links=home_links, seen=fields.text("seen")))


async def _cancel(request: Request, fields: Fields) -> dict[str, Any]:
    number = fields.integer("training", 0, 1, NUMBER_MOST)
    return await as_organizer(request, m.CancelTraining(training=number, seen=fields.text("seen")))


async def _close_vote(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.CloseVote(vote=fields.integer("vote", 0, 1, NUMBER_MOST)))


async def _promote(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.PromoteSession(session="", step=0, release=fields.text("release"), seen=fields.text("seen"))
    return await as_organizer(request, message)


async def _roll_back(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.RollBackModel(model="", release=fields.text("release"), seen=fields.text("seen"))
    return await as_organizer(request, message)


ROUTES = (
    organizer_route("model", _model),
    organizer_route("model/forecast", _forecast),
    organizer_route("model/train", _train, post=JSON),
    organizer_route("model/cancel", _cancel, post=JSON),
    organizer_route("model/close-vote", _close_vote, post=JSON),
    organizer_route("model/promote", _promote, post=JSON),
    organizer_route("model/rollback", _roll_back, post=JSON),
)
