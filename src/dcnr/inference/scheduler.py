"""Decides which rows a serving process computes next, so that answers share its steps, its memory, and what others have begun with.

A *row* is a token at a position of the text in a slot, whose keys and values are cached. Every answer that is being written gets one row in each
step. Prompts are read in portions between them, in turns. When an answer is complete, its slot keeps the text, and later texts that begin alike go on
from there.

Memory is counted in blocks of positions. An answer begins when there is room for all of it, and none overtakes it before: so none fails midway, and
none waits for ever.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from dcnr.protocol.inference import LENGTH, STOP

_WORTH_A_COPY = 16
"""A beginning is copied from another slot if that saves so many rows. Copying costs as much as a few."""


@dataclass(slots=True, kw_only=True, eq=False)
class Answer:
    """``text``: the prompt, and what was drawn since. ``length``: of the complete text at most."""

    text: list[int]
    length: int
    stop: frozenset[int]
    scored: int | None
    """The logits for the tokens of the prompt from here on are wanted, too."""
    cached: int = 0
    """How many positions of the prompt others had computed."""
    turn: int = 0
    """Step in which a part of its prompt was read last."""

    @property
    def needed(self) -> int:
        """Number of positions that must be computed for the next token. Nothing follows the last one."""
        return min(len(self.text), self.length - 1)


class Wanted(NamedTuple):
    """The logits of a row: for the token after ``position``, which is to be drawn if the text ends there."""

    row: int
    answer: Answer
    position: int

    @property
    def drawn(self) -> bool:
        return self.position + 1 == len(self.answer.text)


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """What to do, in this order."""

    frees: tuple[int, ...]
    """Slots whose caches are given up."""
    copies: tuple[tuple[int, int, int], ...]
    """From slot, to slot, number of positions."""
    rows: tuple[tuple[int, int, int], ...]
    """Slot, position, token."""
    wanted: tuple[Wanted, ...]


@dataclass(slots=True, kw_only=True, eq=False)
class _Slot:
    number: int
    text: list[int] = field(default_factory=list)
    """That of ``answer``, or of the one that was here before."""
    held: int = 0
    """Number of positions in the cache."""
    blocks: int = 0
    answer: Answer | None = None
    used: int = 0
    """The step in which its answer was completed. The oldest one is given up first."""


class Scheduler:
    """:meth:`next`, the computation and :meth:`done` follow each other. Everything else may happen between two steps."""

    def __init__(self, *, slots: range, blocks: int, block: int, at_once: int, rows: int, rows_beside: int) -> None:
        """``blocks``: of ``block`` positions each, in all. ``at_once``: most answers that are computed together. ``rows``: of prompts in a step;
        ``rows_beside``: if others wait for their next tokens meanwhile."""
        assert at_once <= len(slots)
        self._slots = [_Slot(number=number) for number in slots]
        self._blocks, self._block = blocks, block
        self._at_once, self._rows, self._rows_beside = at_once, rows, rows_beside
        self._waiting: deque[Answer] = deque()
        self._turn = 0

    # --- answers -----------------------------------------------------------------------------------------------

    @property
    def longest(self) -> int:
        """Length of the longest text for which there is memory."""
        return self._blocks * self._block * 8 // 9 + 1

    @property
    def running(self) -> int:
        return sum(slot.answer is not None for slot in self._slots)

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    def ask(
        self, prompt: Sequence[int], length: int, stop: Collection[int] = (), *, scored: int | None = None
    ) -> Answer:
        """``length``: of prompt and answer, at most :attr:`longest`. Something must be left to compute. ``scored``: see :class:`Answer`."""
        answer = Answer(text=[*prompt], length=length, stop=frozenset(stop), scored=scored)
        assert 0 < len(prompt) <= length <= self.longest
        assert len(prompt) < length or (scored is not None and length > 1)
        self._waiting.append(answer)
        return answer

    def cancel(self, answer: Answer) -> None:
        """Nobody waits for it any more. It may be complete."""
        if answer in self._waiting:
            self._waiting.remove(answer)
        for slot in self._slots:
            if slot.answer is answer:
                self._leave(slot)

    def _leave(self, slot: _Slot) -> None:
        assert slot.answer is not None
        slot.answer, slot.text = None, slot.text[: slot.held]
        slot.blocks, slot.used = self._size(slot.held), self._turn

    # --- steps -------------------------------------------------------------------------------------------------

    def next(self, most: int | None = None) -> Step | None:
        """``most``: tokens of prompts that are read in this step. ``None`` = there is nothing to compute."""
        self._turn += 1
        frees = self._admit()
        copies: list[tuple[int, int, int]] = []
        rows: list[tuple[int, int, int]] = []
        wanted: list[Wanted] = []
        reading: list[tuple[int, _Slot, Answer]] = []
        for slot in self._slots:
            if (answer := slot.answer) is None:
                continue
            if answer.needed - slot.held == 1:
                self._compute(slot, answer, answer.needed, rows, wanted)
            else:
                reading.append((answer.turn, slot, answer))
        room = self._rows_beside if rows else self._rows
        if most is not None:
            room = min(room, most)
        for _, slot, answer in sorted(reading, key=lambda each: each[0]):
            if room <= 0:
                break
            answer.turn = self._turn
            if (copy := self._borrow(slot, answer)) is not None:
                copies.append(copy)
            end = min(answer.needed, slot.held + room)
            if end < answer.needed and (whole := end // self._block * self._block) > slot.held:
                end = whole
            room -= end - slot.held
            self._compute(slot, answer, end, rows, wanted)
        if not rows:
            assert not self._waiting, "an answer has no room, and nobody will make any"
            return None
        return Step(frees=tuple(frees), copies=tuple(copies), rows=tuple(rows), wanted=tuple(wanted))

    @staticmethod
    def _compute(slot: _Slot, answer: Answer, end: int, rows: list[tuple[int, int, int]], wanted: list[Wanted]) -> None:
        for position in range(slot.held, end):
            following = position + 1
            if following == len(answer.text) or (answer.scored is not None and following >= answer.scored):
                wanted.append(Wanted(len(rows), answer, position))
            rows.append((slot.number, position, answer.text[position]))

    def done(self, step: Step, drawn: Sequence[int]) -> dict[Answer, str]:
        """The rows are computed. ``drawn``: the tokens after those of ``step.wanted`` that end a text. Returns the answers that are complete, and why:
        ``stop`` or ``length``."""
        for slot, position, _ in step.rows:
            self._slots[slot - self._slots[0].number].held = position + 1
        finished: dict[Answer, str] = {}
        for answer, token in zip([one.answer for one in step.wanted if one.drawn], drawn, strict=True):
            answer.text.append(token)
            if token in answer.stop:
                finished[answer] = STOP
        for place in self._slots:
            if (running := place.answer) is None:
                continue
            if len(running.text) == running.length and place.held >= running.length - 1:
                finished.setdefault(running, LENGTH)
            if running in finished:
                self._leave(place)
        return finished

    # --- memory ------------------------------------------------------------------------------------------------

    def _size(self, positions: int) -> int:
        """Blocks of a cache, which may have room for an eighth more than it holds."""
        return -(-(positions + positions // 8) // self._block)

    def _admit(self) -> list[int]:
        """Begin answers, in their order, for which there is room. Returns the slots whose caches were given up for them."""
        frees: list[int] = []
        while self._waiting and self.running < self._at_once:
            answer = self._waiting[0]
            blocks = self._size(answer.length - 1)
            if blocks + sum(slot.blocks for slot in self._slots if slot.answer is not None) > self._blocks:
                break
            self._waiting.popleft()
            slot, held = self._room(answer, blocks, frees)
            slot.answer, slot.text, slot.held, slot.blocks = answer, answer.text, held, blocks
            answer.cached = held
        return frees

    def _room(self, answer: Answer, blocks: int, frees: list[int]) -> tuple[_Slot, int]:
        """A slot for an answer, and how much of its text is there already."""
        idle = [slot for slot in self._slots if slot.answer is None]
        source = max(idle, key=lambda slot: self._common(slot, answer))
        common = self._common(source, answer)
        # The one from which it can go on is given up last.
        order = sorted(idle, key=lambda slot: (common > 0 and slot is source, slot.used))
        # A text that continues another one takes its cache over. One that only begins alike gets a copy when its turn comes, and the other one may
        # be continued, too.
        target = source if common and source.held - common < self._block else order[0]
        free = self._blocks - sum(slot.blocks for slot in self._slots) + target.blocks
        for slot in order:
            if free >= blocks:
                break
            if slot is target:
                continue
            free += slot.blocks
            if slot is source and common:
                slot, target = target, source
            self._empty(slot, frees)
        if target is source and common:
            return target, common
        self._empty(target, frees)
        return target, 0

    @staticmethod
    def _empty(slot: _Slot, frees: list[int]) -> None:
        if slot.held:
            frees.append(slot.number)
        slot.text, slot.held, slot.blocks, slot.used = [], 0, 0, 0

    def _borrow(self, slot: _Slot, answer: Answer) -> tuple[int, int, int] | None:
        """Copy the beginning of a prompt from another slot, if more of it is there."""
        least = slot.held + _WORTH_A_COPY
        beginning = answer.text[:least]
        alike = [other for other in self._slots if other.held >= least and other.text[:least] == beginning]
        if answer.scored is not None or not alike:
            return None
        source = max(alike, key=lambda other: self._common(other, answer))
        common = self._common(source, answer)
        if common < least:
            return None
        answer.cached += common - slot.held
        slot.held = common
        return source.number, slot.number, common

    @staticmethod
    def _common(slot: _Slot, answer: Answer) -> int:
        """Number of positions with which both texts begin and that the slot holds. The last one of the prompt is always computed."""
        if answer.scored is not None:
            return 0
        low, high = 0, min(slot.held, answer.needed - 1)
        while low < high:
            middle = (low + high + 1) // 2
            if slot.text[low:middle] == answer.text[low:middle]:
                low = middle
            else:
                high = middle - 1
        return low
