"""``dcnr eval --documents``: how many questions each model answers rightly from the network's documents."""

from __future__ import annotations

import asyncio
import secrets
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict
from functools import cache
from statistics import median
from textwrap import indent
from typing import Any

from dcnr.base.platform.loop_thread import LoopThread
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.gateway import require_packages
from dcnr.cli.show.output import print_table, printable, say, warn
from dcnr.client.evaluation.documents import Questioner
from dcnr.client.evaluation.grading import RELATED, RESULTS, RIGHT, WRONG
from dcnr.client.evaluation.matching import declines
from dcnr.client.evaluation.scoring import wait_for_replicas
from dcnr.client.inference import Answers
from dcnr.client.wiring import connect_async
from dcnr.errors import DCNRError
from dcnr.gateway.process import GatewayOptions, serve_gateway
from dcnr.gateway.web_server import address_of, listening
from dcnr.runtime.process.state import state_folder

_LISTEN = "127.0.0.1:0"
_COUNTS = {name: name for name in RESULTS} | {"unsure_right": "right but unsure", "generated": "generated"}
_WAITS = {"first_quote_s": "first quote", "first_token_s": "first token", "total_s": "whole answer"}
"""The headings of the columns, by their keys in JSON."""


def measure(network: str, model: str, precision: str, questions: Sequence[tuple[str, list[str]]]) -> dict[str, Any]:
    """Returns a model's entry in the output of ``--json``."""
    answers: list[dict[str, Any]] = []
    warn_once = cache(warn)
    with _own_gateway(network, model, precision) as questioner, progress_bar(in_bytes=False) as bar:
        progress = bar if sys.stderr.isatty() else lambda doing, done, total: warn_once(doing)
        state = questioner.prepare(progress)
        for number, (question, expected) in enumerate(questions):
            progress(f"asking {model}", number, len(questions))
            started = time.monotonic()
            questioner.search([{"role": "user", "content": question}])
            first_quote_s = time.monotonic() - started
            answer = questioner.ask(question)
            graded = {"question": question, "expected": expected, "result": answer.grade(question, expected)}
            answers.append(graded | asdict(answer) | {"unsure": answer.unsure, "first_quote_s": first_quote_s})
    asyncio.run(_unload(network, model, precision))
    counts = {result: sum(row["result"] == result for row in answers) for result in RESULTS}
    counts["unsure_right"] = sum(row["result"] == RIGHT and row["unsure"] and _is_expected(row) for row in answers)
    counts["generated"] = sum(row["generated"] for row in answers)
    waits = {name: median(row[name] for row in answers) for name in _WAITS}
    return {"name": model, **counts, **waits, **state, "gate": "on", "answers": answers}


def _is_expected(row: dict[str, Any]) -> bool:
    return not all(map(declines, row["expected"]))


def print_measured(results: Sequence[dict[str, Any]]) -> None:
    rows = []
    for model in results:
        for row in model["answers"]:
            if row["result"] in (RELATED, WRONG):
                say(f"{row['result'].capitalize()}, {model['name']}: {row['question']}")
                say(f"  expected:  {' | '.join(row['expected']) or '(the documents do not say)'}")
                say(f"  answered:  {_shown(row)}\n  documents: {', '.join(row['documents']) or 'none'}\n")
        rows.append((model["name"], *(model[name] for name in _COUNTS), *(f"{model[name]:.1f} s" for name in _WAITS)))
    print_table(("model", *_COUNTS.values(), *_WAITS.values()), rows)
    if notice := results[-1]["notice"]:
        warn(notice)


def _shown(row: dict[str, Any]) -> str:
    """Returns an answer's quotes or text, indented to its column. The links would lead to a gateway that has ended."""
    quotes = (indent(f"{quote['text']}\n({quote['label']})", "> ") for quote in row["quotes"])
    lines = ("\n".join(quotes) or row["answer"]).splitlines()
    return "\n             ".join(printable(line) for line in lines if line)


async def _unload(network: str, model: str, precision: str) -> None:
    """Frees a model's memory for the next one. An orchestrator does that when a batch job ends, unless others use the model."""
    with suppress(DCNRError):
        async with connect_async(network) as client, Answers(client, model, precision, replicas=1) as answers:
            await wait_for_replicas(answers, model, client.limits)


@contextmanager
def _own_gateway(network: str, model: str, precision: str) -> Iterator[Questioner]:
    """Runs a gateway that only this process can use. It is not announced, and shares the index of ``dcnr documents search``."""
    require_packages()
    key, stopping = secrets.token_urlsafe(), asyncio.Event()
    options = GatewayOptions(
        network="", listen=_LISTEN, home=state_folder(), keys=(key,), precision=precision, warn=warn
    )

    async def start() -> asyncio.Task[None]:
        task = asyncio.create_task(serve_gateway(options, listener, connect_async(network), stopping, asyncio.Event()))
        task.add_done_callback(lambda _: listener.close())  # Otherwise requests would wait for a failed gateway.
        return task

    async def stop() -> None:
        stopping.set()
        await serving

    with listening(_LISTEN) as listener, ExitStack() as stack:
        loop, address = LoopThread(), address_of(_LISTEN, listener)
        stack.callback(loop.stop)
        serving = loop.run(start())
        stack.callback(lambda: loop.run(stop()))
        yield Questioner(address, model, key)
