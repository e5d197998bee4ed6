"""Asks a gateway questions about its documents, as the chat page does."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from typing import Any

from dcnr.client.evaluation.grading import GatewayAnswer
from dcnr.documents.grounding.own_words import without_citations
from dcnr.errors import Unavailable, UsageError

_POLL_S = 0.2
_PATIENCE_S = 3600.0
"""Longest silence of the gateway, which includes loading a model. The gateway itself gives up on one that makes no progress."""
_AS_THE_PAGE = {"search_documents": True, "stream": True, "chat_template_kwargs": {"enable_thinking": False}}
_REPEATABLE = {"temperature": 0, "corrections": False, "max_tokens": 800}
"""The length leaves room for a quoted list."""

Progress = Callable[[str, int, int], None]
"""Gets what is being done, and the numbers of finished and of all steps."""


def _silent(doing: str, done: int, total: int) -> None:
    pass


@dataclass(frozen=True, slots=True)
class Questioner:
    """Asks ``model`` at the gateway with ``address``. Its methods raise :class:`Unavailable` with the gateway's errors."""

    address: str
    model: str
    key: str = ""

    def wait_for_index(self, progress: Progress = _silent) -> dict[str, Any]:
        """Waits until the documents are indexed and encoded, and returns the state of the search."""
        while (index := next(self._call("/api/v1/search", {"query": ""})))["indexing"]:
            progress("indexing the documents", index["vectors"]["done"], index["vectors"]["total"])
            time.sleep(_POLL_S)  # noqa: TID251 - the gateway has no event for this
        if not index["documents"]:
            raise UsageError("found no documents that this machine may read: add some with `dcnr documents add`")
        return index

    def prepare(self, progress: Progress = _silent) -> dict[str, Any]:
        """Waits for the index, its vectors and the model. Returns the state of the search."""
        index = self.wait_for_index(progress)
        progress(f"loading {self.model}", 0, 0)
        self.ask("Hello", max_tokens=1, guess=True)  # Quotes would not wait for a replica.
        return {"search": index["search"], "notice": index["notice"]}

    def search(self, messages: Sequence[Mapping[str, str]]) -> dict[str, Any]:
        """Returns the search's quotes for a conversation, and the sources whose excerpts a model would get."""
        return next(self._call("/api/v1/search", {"messages": messages, "excerpts": True, "corrections": False}))

    def chunks(self, question: str, **fields: Any) -> Iterator[dict[str, Any]]:
        """Yields the chunks of an answer's stream. ``fields`` replace those of the request."""
        body = {"model": self.model, "messages": [{"role": "user", "content": question}]}
        return self._call("/v1/chat/completions", body | _AS_THE_PAGE | _REPEATABLE | fields)

    def ask(self, question: str, **fields: Any) -> GatewayAnswer:
        """``fields`` replace those of the request."""
        text, started, first_token_s = "", time.monotonic(), 0.0
        members: dict[str, Any] = {}
        for chunk in self.chunks(question, **fields):
            if not text:
                first_token_s = time.monotonic() - started
            text += "".join(choice["delta"].get("content") or "" for choice in chunk["choices"])
            members |= chunk
        return GatewayAnswer(
            answer=without_citations(text).strip(),
            answer_type=members.get("answer_type", ""),
            documents=list(dict.fromkeys(source["name"] for source in members.get("sources", ()))),
            first_token_s=first_token_s,
            total_s=time.monotonic() - started,
            generated=members.get("generated", True),
            quotes=members.get("quotes", ()),
        )

    def _call(self, path: str, body: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yields the reply, or the chunks of a stream."""
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {self.key or 'none'}"}
        try:
            with closing(HTTPConnection(self.address, timeout=_PATIENCE_S)) as connection:
                connection.request("POST", path, json.dumps(body), headers)
                for line in connection.getresponse():
                    if line.startswith((b"{", b"data: {")):
                        reply = json.loads(line.removeprefix(b"data: "))
                        if "error" in reply:
                            raise Unavailable(f"{self.model}: {reply['error']['message']}")
                        yield reply
        except (OSError, HTTPException) as error:
            raise Unavailable(f"the gateway did not answer: {error}") from error
