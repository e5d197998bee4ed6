"""The member who keeps asking, whatever else happens. He wants the model's own words, because quotes would also come without a PNode."""

import http.client
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.week.journal import Question
from tests.week.person import RequestFailed

FAILURES_MOST = 3
"""Unanswered questions in a row after which a run is given up. After fewer, it goes on, and fails at its end."""


class Member:
    def __init__(self, person, size, journal):
        self._person, self._size, self._journal = person, size, journal
        self._stopped, self._asking = threading.Event(), None
        self._turn = threading.Lock()
        self.silent = False
        """While this is set, the questions that are due are left out."""

    @contextmanager
    def asking(self):
        """Asks regularly during the block. If that succeeds, the last answer is awaited."""
        pool = ThreadPoolExecutor(1)
        self._asking = pool.submit(self._keep_asking)
        try:
            yield
        finally:
            self._stopped.set()
            pool.shutdown(wait=False)
        self._asking.result()

    @contextmanager
    def absent(self):
        """Waits for the open question, and asks none during the block."""
        with self._turn:
            yield

    def check(self):
        """Raises the error with which the member has given up, if there is one."""
        if self._asking and self._asking.done():
            self._asking.result()

    def _keep_asking(self):
        pause_s, failures = 0, 0
        while not self._stopped.wait(pause_s):
            if self.silent:
                pause_s = 1
                continue
            with self._turn:
                question = self.ask()
            failures = failures + 1 if question.error else 0
            assert failures < FAILURES_MOST, f"{failures} questions in a row were not answered: {question.error}"
            pause_s = max(question.begun + self._size.question_every_s - time.time(), self._size.least_gap_s)

    def ask(self):
        """Asks once, and records the result."""
        journal = self._journal
        question = Question(phase=journal.phase, begun=time.time())
        try:
            text = self._read_answer(question)
            journal.say(
                f"answer: first token after {question.first_token_s:.1f} s, {question.computed_tokens} of "
                f"{question.prompt_tokens} prompt tokens not cached, complete after {time.time() - question.begun:.1f} s: {text[:80]!r}"
            )
        except (RequestFailed, OSError, http.client.HTTPException) as error:
            question.error = repr(error)
            journal.say(f"NOT ANSWERED: {question.error}")
        question.ended = time.time()
        journal.questions.append(question)
        return question

    def _read_answer(self, question):
        # All prompts are alike, but differ before their excerpts, which therefore never come from an earlier question's prefix cache.
        messages = [
            {"role": "system", "content": f"This is chat {len(self._journal.questions):03}."},
            {"role": "user", "content": self._size.question},
        ]
        options = {"search_documents": True, "guess": True, "stream_options": {"include_usage": True}}
        text, finished, has_sources = "", False, False
        for event in self._person.stream(
            "/v1/chat/completions", model="current", messages=messages, stream=True, **options
        ):
            has_sources |= bool(event.get("sources"))
            if usage := event.get("usage"):
                question.prompt_tokens = usage["prompt_tokens"]
                question.computed_tokens = usage["prompt_tokens"] - usage["prompt_tokens_details"]["cached_tokens"]
            for choice in event["choices"]:
                if not text:
                    question.first_token_s = time.time() - question.begun
                text += choice["delta"].get("content") or ""
                finished |= bool(choice.get("finish_reason"))
        if not (text.strip() and finished and has_sources):
            raise RequestFailed(f"expected a whole answer from excerpts, found {text=}, {finished=}, {has_sources=}")
        return text
