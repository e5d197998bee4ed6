"""The scheduler: continuous batching, chunked prefill and prefix caching.

Each running sequence has a *slot* of the KV cache. A step is a flat batch of *rows*, one per token: (slot, position, token id). KV memory
is counted in blocks (pages) of positions. Sequences are admitted when there are blocks for their prompt, and get more as they grow. If none
is left, a sequence is preempted and later recomputed, which gives the same tokens. The oldest is never preempted, so none starves.

The sequences with one cache salt, such as a person's, are a *tenant*. Tenants share the batch equally: the one that runs the fewest is
admitted first, and the one that runs the most is preempted, also to admit another's. Within that order, it is first come, first served.

Several steps may be in flight in a pipeline. Each stage runs them in order, so a token counts as computed once it is scheduled, and a
prompt's next chunk need not wait for a result. A *draft* is a chunk of guessed tokens: each of its rows samples a token as usual, and
at the first that differs from the guess, the sequence is cut back, and its later rows in flight are ignored.

For a model with state per sequence, a slot also has the state after its computed tokens. Prefill chunks then end where a later request is
likely to branch off, and the state there is kept in a snapshot. The state before a draft is kept too: a rollback restores it, and
the accepted tokens are computed again.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from dcnr.inference.sequences import LogitsRow, SchedulerOutput, Sequence, SlotCopy
from dcnr.inference.snapshots import Snapshot, Snapshots
from dcnr.inference_types import LENGTH, STOP

_MIN_COPY_TOKENS = 16
"""A cached prefix is copied from another slot if that saves this many tokens. A copy costs as much as computing a few."""
_MAX_LOGITS = 32
"""Rows with logits at which a step takes no more for prompt logprobs or audits. With a large vocabulary, each needs megabytes."""
_OLDEST_PROMPT_TURN = 8
"""Every so many steps, the oldest prompt is prefilled first, so that a stream of shorter ones cannot starve it."""
_GENERATION_PROMPT_TOKENS = 16
"""Last tokens of a prompt that the next turn may lack: chat templates remove the reasoning block, which the generation prompt opens."""
_MESSAGE_TOKENS = 256
"""Length of a short message. A snapshot before it serves a prompt that differs only there, such as another question about a document."""
_MIN_SNAPSHOT_TOKENS = 32
"""Least distance to the previous snapshot, unless one is for the next turn. Each costs an additional step."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Slot:
    """The scheduler's view of one slot of the KV cache. Without a sequence, it is an entry of the prefix cache."""

    number: int
    seq: Sequence | None = None
    token_ids: list[int] = field(default_factory=list)
    """Tokens of ``seq``, or of the slot's previous sequence."""
    prompt_len: int = 0
    cache_salt: str = ""
    num_computed_tokens: int = 0
    """Tokens that the KV cache has after the steps in flight, a draft included."""
    num_cache_tokens: int = 0
    """Length of the slot in the KV cache. It exceeds ``num_computed_tokens`` from a takeover or a rollback until the next write."""
    num_blocks: int = 0
    """Blocks that the slot holds or has reserved. The KV cache never has more in it."""
    released_step: int = 0
    """The step in which the slot's last sequence ended, for LRU eviction."""


class Scheduler:
    """Chooses the tokens of each step. :meth:`postprocess` gets their results in the order of :meth:`schedule`."""

    def __init__(
        self,
        *,
        slots: range,
        num_blocks: int,
        block_size: int,
        max_num_seqs: int,
        token_budget: int,
        mixed_token_budget: int,
        snapshot_slots: range = range(0),
        rollback_slot: int | None = None,
        stages: int = 1,
    ) -> None:
        """``token_budget``: prefill tokens per step; ``mixed_token_budget``: the same for a step in which other sequences decode.
        ``snapshot_slots``: further slots, for a model with state per sequence and only then. ``rollback_slot``: one more, with which such a
        model can have one draft in flight."""
        assert max_num_seqs <= len(slots) <= len(snapshot_slots or slots)
        self._slots = {number: _Slot(number=number) for number in slots}
        self._num_blocks, self._block_size, self._max_num_seqs = num_blocks, block_size, max_num_seqs
        self._token_budget, self._mixed_token_budget, self._stages = token_budget, mixed_token_budget, stages
        self._step, self._stateful, self.snapshots = 1, bool(snapshot_slots), Snapshots(snapshot_slots)
        self._rollback_slot, self._rollback_length = rollback_slot, 0
        self._next = SchedulerOutput()
        """The next step, which keeps its evictions and rollbacks while it has no rows."""
        self.waiting: deque[Sequence] = deque()
        self.running: dict[Sequence, _Slot] = {}
        """The admitted sequences, the oldest first."""
        self.max_model_len = num_blocks * block_size + 1
        """Length of the longest sequence for which there is KV memory."""

    def add(
        self,
        prompt: Collection[int],
        max_len: int,
        stop: Collection[int] = (),
        *,
        logits_from: int | None = None,
        cache_salt: str = "",
        given: int = 0,
    ) -> Sequence:
        """Queues a sequence. ``max_len`` is at most :attr:`max_model_len`, and must leave something to compute. ``given``: the number of
        generated tokens with which ``prompt`` ends."""
        seq = Sequence(
            token_ids=[*prompt],
            prompt_len=len(prompt) - given,
            max_len=max_len,
            stop_token_ids=frozenset(stop),
            logits_from=logits_from,
            cache_salt=cache_salt,
        )
        assert 0 < len(seq.token_ids) <= max_len <= self.max_model_len
        assert len(seq.token_ids) < max_len or (logits_from is not None and max_len > 1)
        self.waiting.append(seq)
        return seq

    def abort(self, seq: Sequence) -> None:
        """Drops a sequence, unless it has finished already."""
        seq.ended = True
        if seq in self.waiting:
            self.waiting.remove(seq)
        if (slot := self.running.get(seq)) is not None:
            self._release(slot)

    # --- steps -------------------------------------------------------------------------------------------------

    def decoding(self) -> list[Sequence]:
        """The sequences that the next step decodes: its share of those that wait for no result, so that each stage gets a batch."""
        missing = {seq: seq.num_needed_tokens - slot.num_computed_tokens for seq, slot in self.running.items()}
        share = math.ceil(sum(count <= 1 for count in missing.values()) / self._stages)
        return sorted((seq for seq, count in missing.items() if count == 1), key=lambda seq: seq.last_step)[:share]

    def backlog(self) -> int:
        """The number of prompt tokens that are still to be scheduled."""
        missing = (seq.num_needed_tokens - slot.num_computed_tokens for seq, slot in self.running.items())
        return sum(count for count in missing if count > 1) + sum(seq.num_needed_tokens for seq in self.waiting)

    def queue(self) -> list[Sequence]:
        """The sequences that do not decode yet: those in prefill, least work first, and then the waiting ones in the order of admission."""
        work, of_tenant, turns = self._prefill_work(), self._running_by_tenant(), {}
        for seq in self.waiting:
            turns[seq] = of_tenant[seq.cache_salt]
            of_tenant[seq.cache_salt] += 1
        return sorted(work, key=work.__getitem__) + sorted(turns, key=turns.__getitem__)

    def _prefill_work(self) -> dict[Sequence, int]:
        """The number of tokens that each sequence in prefill still has to compute, the oldest sequence first."""
        prompts = (seq for seq, slot in self.running.items() if seq.num_needed_tokens - slot.num_computed_tokens > 1)
        return {seq: seq.num_needed_tokens - self._longest_prefix(seq)[1] for seq in prompts}

    def schedule(
        self, max_prefill_tokens: int | None = None, drafts: Mapping[Sequence, list[int]] | None = None
    ) -> SchedulerOutput | None:
        """Returns the next step, or ``None`` if nothing can be computed now. ``max_prefill_tokens`` lowers the token budget.

        ``drafts``: guessed tokens that follow each sequence and its draft in flight. They are only allowed without a :meth:`backlog`.
        """
        assert not drafts or not self.backlog()
        output, drafts = self._next, drafts or {}
        # Continuous batching: waiting sequences join the batch at any step.
        if self._grow(output):
            self._admit(output)
        for seq in dict.fromkeys((*self.decoding(), *drafts)):
            if slot := self.running.get(seq):
                self._extend_draft(output, slot, seq, drafts.get(seq, ()))
                self._add_rows(output, slot, seq, seq.num_needed_tokens + len(seq.draft))
        decodes = any(
            seq.prompt_len < len(seq.token_ids) <= slot.num_computed_tokens for seq, slot in self.running.items()
        )
        token_budget = self._mixed_token_budget if output.rows or decodes else self._token_budget
        if max_prefill_tokens is not None:
            token_budget = min(token_budget, max_prefill_tokens)
        self._prefill(output, token_budget)
        assert self.running or not self.waiting, "a sequence waits for memory that nobody will free"
        if not output.rows:
            return None
        for number, position, _ in output.rows:
            self._slots[number].num_computed_tokens = self._slots[number].num_cache_tokens = position + 1
        for seq, slot in self.running.items():
            # A slot that was taken over or cut back gives up its surplus with the next write.
            slot.num_blocks = min(slot.num_blocks, self._blocks_for(max(slot.num_cache_tokens, seq.num_needed_tokens)))
        self._next = SchedulerOutput()
        self._step += 1
        return output

    def _extend_draft(self, output: SchedulerOutput, slot: _Slot, seq: Sequence, tokens: Iterable[int]) -> None:
        """Adds guessed tokens to a sequence's draft, until one would end the sequence or need another sequence's memory."""
        for token in tokens:
            length = len(seq.token_ids) + len(seq.draft) + 1
            if length >= seq.max_len or token in seq.stop_token_ids or not self._reserve(output, slot, length):
                return
            if self._stateful and not seq.draft:
                assert self._rollback_slot is not None
                self._rollback_length = slot.num_computed_tokens
                output.copies.append(SlotCopy(slot.number, self._rollback_slot, 0, state=slot.number))
            seq.draft.append(token)
            seq.num_drafted_tokens += 1
            output.draft_tokens += 1

    def _prefill(self, output: SchedulerOutput, token_budget: int) -> None:
        """Chunked prefill: gives the token budget to the prompts with the least work left, which minimizes the mean time to first token."""
        work = self._prefill_work()
        prompts = list(work)
        if self._step % _OLDEST_PROMPT_TURN:
            prompts.sort(key=work.__getitem__)
        for seq in prompts:
            slot, left = self.running[seq], token_budget - output.prefill_tokens
            if output.prefill_tokens and work[seq] > left:
                break  # A part of another prompt would only delay the first token of this step's.
            if seq.logits_from is not None and len(output.logits) >= _MAX_LOGITS:
                continue
            self._copy_prefix(output, slot, seq)
            end = min(seq.num_needed_tokens, slot.num_computed_tokens + left)
            if seq.logits_from is not None:
                end = min(end, max(slot.num_computed_tokens, seq.logits_from - 1) + _MAX_LOGITS - len(output.logits))
            if slot.num_computed_tokens + self._block_size <= end < seq.num_needed_tokens:
                end -= end % self._block_size
            end = self._plan_snapshots(output, slot, seq, end)
            output.prefill_tokens += end - slot.num_computed_tokens
            self._add_rows(output, slot, seq, end)

    def _add_rows(self, output: SchedulerOutput, slot: _Slot, seq: Sequence, end: int) -> None:
        """Schedules the tokens of the sequence and its draft that are not in the KV cache, up to position ``end``."""
        seq.last_step, known = self._step, len(seq.token_ids)
        for position in range(slot.num_computed_tokens, end):
            extends = position + 1 >= known
            if extends or (seq.logits_from is not None and position + 1 >= seq.logits_from):
                output.logits.append(LogitsRow(len(output.rows), seq, position, extends, seq.rollbacks))
            token = seq.token_ids[position] if position < known else seq.draft[position - known]
            output.rows.append((slot.number, position, token))

    def postprocess(self, row: LogitsRow, token: int) -> str:
        """Takes the result of a :attr:`~LogitsRow.valid` row. Returns ``stop`` or ``length`` if it ends its sequence, and otherwise ''."""
        seq, finish = row.seq, LENGTH if row.position + 2 == row.seq.max_len else ""
        if row.extends:
            if seq.draft[:1] == [token]:
                del seq.draft[0]
                seq.num_accepted_tokens += 1
            elif seq.draft:
                self._roll_back(self.running[seq], seq)
            seq.token_ids.append(token)
            if seq.logits_from is not None:  # Logits are given out once, also if a rollback computes the row again.
                seq.logits_from = len(seq.token_ids)
            if token in seq.stop_token_ids:
                finish = STOP
        if finish:
            self.abort(seq)
        return finish

    def _roll_back(self, slot: _Slot, seq: Sequence) -> None:
        """Drops a sequence's draft, and the tokens that are being sampled for it. The next write truncates the KV cache in all stages."""
        if seq.draft and self._rollback_slot is not None:
            slot.num_computed_tokens = self._rollback_length
            self._next.copies.append(
                SlotCopy(slot.number, slot.number, self._rollback_length, state=self._rollback_slot)
            )
        seq.draft.clear()
        seq.rollbacks += 1
        slot.num_computed_tokens = min(slot.num_computed_tokens, len(seq.token_ids))

    # --- KV memory and prefix caching --------------------------------------------------------------------------

    def _blocks_for(self, num_tokens: int) -> int:
        return -(-num_tokens // self._block_size)

    def _blocks_beside(self, slots: Iterable[_Slot]) -> int:
        """The number of blocks that are left beside those of ``slots``."""
        return self._num_blocks - sum(slot.num_blocks for slot in slots)

    def _grow(self, output: SchedulerOutput) -> bool:
        """Gives the running sequences the blocks for their next token, by preemption if need be. Returns whether none was preempted."""
        count = len(self.running)
        for seq, slot in list(self.running.items()):
            while seq in self.running and not self._reserve(output, slot, seq.num_needed_tokens):
                self._preempt(self._victim())
        return len(self.running) == count

    def _reserve(self, output: SchedulerOutput, slot: _Slot, num_tokens: int) -> bool:
        """Gives a slot the blocks for ``num_tokens``: free ones, then those of the prefix cache. Returns whether they suffice."""
        while slot.num_blocks < self._blocks_for(num_tokens):
            if self._blocks_beside(self._slots.values()) > 0:
                slot.num_blocks += 1
            elif cached := [idle for idle in self._slots.values() if idle.seq is None and idle.num_blocks]:
                self._evict(output, min(cached, key=lambda idle: idle.released_step))
            else:
                return False
        return True

    def _running_by_tenant(self) -> Counter[str]:
        return Counter(seq.cache_salt for seq in self.running)

    def _victim(self) -> Sequence:
        """The sequence to preempt next: the newest of the tenants that run the most."""
        running = self._running_by_tenant()
        return max(reversed(self.running), key=lambda seq: running[seq.cache_salt])

    def _preempt(self, seq: Sequence) -> None:
        """Puts a sequence back at the head of the queue. Its slot joins the prefix cache."""
        slot = self.running[seq]
        self._release(slot)
        if seq.logits_from is not None:  # Logits are given out once.
            seq.logits_from = max(seq.logits_from, slot.num_computed_tokens + 1)
        self.waiting.appendleft(seq)

    def _admit(self, output: SchedulerOutput) -> None:
        """Moves sequences from waiting to running, while there is room or preempting those beyond their tenants' shares makes room."""
        while self.waiting:
            running = self._running_by_tenant()
            seq = min(self.waiting, key=lambda each: running[each.cache_salt])
            num_blocks = self._blocks_for(seq.num_needed_tokens)
            self.waiting.remove(seq)
            # Others keep as many as this tenant will run. With fewer, two tenants would preempt each other in turn.
            if not self._has_room(num_blocks, self._oldest_of_each_tenant(running[seq.cache_salt] + 1)):
                # The sequence holds up the queue, so it must win ties. Otherwise the others would run before it, one at a time.
                self.waiting.appendleft(seq)
                break
            while not self._has_room(num_blocks, self.running):
                self._preempt(self._victim())
            slot, prefix = self._allocate(output, seq, num_blocks)
            if not seq.last_step:  # After a preemption, the prefix is its own work.
                seq.num_cached_tokens = prefix
            if 0 < prefix < slot.num_computed_tokens and self._stateful:
                output.copies.append(self._copy(slot, slot, prefix))
            # A prompt's last token may merge with the text that follows.
            seq.appended = prefix > 0 and self._matched(slot, seq) >= slot.prompt_len - 1
            slot.prompt_len = seq.prompt_len
            self.running[seq], slot.seq, slot.token_ids, slot.cache_salt = slot, seq, seq.token_ids, seq.cache_salt
            # A slot that is taken over keeps all its blocks until it is written.
            slot.num_computed_tokens, slot.num_blocks = prefix, max(num_blocks, slot.num_blocks)

    def _oldest_of_each_tenant(self, count: int) -> dict[Sequence, _Slot]:
        """The running sequences that are left if each tenant keeps at most ``count``."""
        kept, seen = {}, Counter[str]()
        for seq, slot in self.running.items():
            seen[seq.cache_salt] += 1
            if seen[seq.cache_salt] <= count:
                kept[seq] = slot
        return kept

    def _has_room(self, num_blocks: int, running: Mapping[Sequence, _Slot]) -> bool:
        """Whether ``max_num_seqs`` and the KV memory allow a sequence with this many blocks beside ``running``."""
        if len(running) >= self._max_num_seqs:
            return False
        # A spare block for each that can still grow, or the new sequence would soon be preempted.
        spare = sum(self._blocks_for(each.max_len - 1) > slot.num_blocks for each, slot in running.items())
        return num_blocks + spare <= self._blocks_beside(running.values())

    def _release(self, slot: _Slot) -> None:
        """Ends the slot's sequence. Its keys and values stay, for prefix caching."""
        assert slot.seq is not None
        self._roll_back(slot, slot.seq)
        del self.running[slot.seq]
        slot.seq, slot.token_ids = None, slot.token_ids[: slot.num_computed_tokens]
        slot.num_blocks, slot.released_step = self._blocks_for(slot.num_cache_tokens), self._step

    def _allocate(self, output: SchedulerOutput, seq: Sequence, num_blocks: int) -> tuple[_Slot, int]:
        """Returns a slot for a sequence, and the length of the prefix that is cached in it. Evicts the least recently used slots."""
        idle = [slot for slot in self._slots.values() if slot.seq is None]
        source = max(idle, key=lambda slot: (self._cached_prefix(slot, seq), self._matched(slot, seq)))
        prefix = self._cached_prefix(source, seq)
        # The slot with the longest cached prefix is evicted last.
        order = sorted(idle, key=lambda slot: (prefix > 0 and slot is source, slot.released_step))
        # A sequence that continues another one takes its slot over. One that only shares a prefix gets a copy at its first prefill chunk,
        # so that the other one can still be continued.
        target = source if prefix and self._continues(source, seq) else order[0]
        free = self._blocks_beside(self._slots.values()) + target.num_blocks
        for slot in order:
            if free >= num_blocks:
                break
            if slot is target:
                continue
            free += slot.num_blocks
            if slot is source and prefix:
                slot, target = target, source
            self._evict(output, slot)
        if target is source and prefix:
            return target, prefix
        self._evict(output, target)
        return target, 0

    def _continues(self, slot: _Slot, seq: Sequence) -> bool:
        """Whether a sequence has nearly all that is of use in a slot. With state per sequence, that is the slot's prompt: no snapshot lies
        in the response, which the chat template is likely to rewrite."""
        matched = self._matched(slot, seq)
        if self._stateful and matched >= slot.prompt_len - _GENERATION_PROMPT_TOKENS:
            return True
        return slot.num_computed_tokens - matched < self._block_size

    @staticmethod
    def _evict(output: SchedulerOutput, slot: _Slot) -> None:
        if slot.num_cache_tokens:
            output.frees.append(slot.number)
            # A copy of the slot to itself is a rollback, which has nothing left to restore.
            output.copies = [copy for copy in output.copies if not copy.source == copy.target == slot.number]
        slot.token_ids = []
        slot.num_computed_tokens = slot.num_cache_tokens = slot.num_blocks = slot.released_step = 0

    def _copy_prefix(self, output: SchedulerOutput, slot: _Slot, seq: Sequence) -> None:
        """Prefix caching between slots: copies the prompt's prefix from an idle or running slot that has computed more of it."""
        source, prefix = self._longest_prefix(seq)
        if source is not slot:
            seq.num_cached_tokens += prefix - slot.num_computed_tokens
            slot.num_computed_tokens = prefix
            output.copies.append(self._copy(source, slot, prefix))

    def _longest_prefix(self, seq: Sequence) -> tuple[_Slot, int]:
        """The slot from which a running sequence continues best, with the length of its prefix: its own, unless a copy pays."""
        slot = self.running[seq]
        least = slot.num_computed_tokens + _MIN_COPY_TOKENS
        start = seq.token_ids[:least]
        long_enough = (hit for hit in self._slots.values() if hit.num_computed_tokens >= least)
        hits = [hit for hit in long_enough if hit.token_ids[:least] == start]
        source = max(hits, key=lambda hit: self._cached_prefix(hit, seq), default=None)
        if source is not None and (prefix := self._cached_prefix(source, seq)) >= least:
            return source, prefix
        return slot, slot.num_computed_tokens

    def _copy(self, source: _Slot, target: _Slot, length: int) -> SlotCopy:
        """The entry of :attr:`SchedulerOutput.copies` that gives ``target`` a prefix that :meth:`_cached_prefix` has found."""
        if not self._stateful or length == source.num_computed_tokens:
            return SlotCopy(source.number, target.number, length)
        snapshot = self.snapshots.along(source.cache_salt, source.token_ids[:length])[-1]
        return SlotCopy(source.number, target.number, length, state=self.snapshots.slots[snapshot])

    def _cached_prefix(self, slot: _Slot, seq: Sequence) -> int:
        """Length of the sequence's prefix from which it can continue with what the slot has cached."""
        matched = self._matched(slot, seq)
        if not self._stateful or matched == slot.num_computed_tokens:
            return matched
        return self.snapshots.longest(seq.cache_salt, seq.token_ids[:matched])

    @staticmethod
    def _matched(slot: _Slot, seq: Sequence) -> int:
        """Length of the sequence's prefix whose keys and values the slot has. The prompt's last token is always computed."""
        if seq.logits_from is not None:
            return 0
        return _common_prefix(slot, seq, min(slot.num_computed_tokens, seq.num_needed_tokens - 1))

    def _plan_snapshots(self, output: SchedulerOutput, slot: _Slot, seq: Sequence, end: int) -> int:
        """Takes a snapshot if one is due before a prefill chunk. Returns the chunk's ``end``, or an earlier one at which the next is due.

        They are due before the generation prompt, a short message before that, and where the prompt branches off from a known one.
        """
        if not self._stateful or seq.logits_from is not None:
            return end
        start, last = slot.num_computed_tokens, seq.prompt_len - _GENERATION_PROMPT_TOKENS
        known: list[_Slot | Snapshot] = [*self._slots.values(), *self.snapshots.slots]
        for position in sorted({last, last - _MESSAGE_TOKENS, *(_common_prefix(other, seq, last) for other in known)}):
            if not start <= position < end:
                continue
            snapshot = Snapshot(seq.cache_salt, seq.token_ids[:position], seq.appended)
            gap = position - self.snapshots.longest(seq.cache_salt, snapshot.token_ids)
            if gap < (1 if position == last else _MIN_SNAPSHOT_TOKENS):
                continue
            if position > start:
                return position
            recent = sorted(self._slots.values(), key=lambda each: (each.seq is None, -each.released_step))
            cached = ((each.cache_salt, each.token_ids[: each.num_computed_tokens]) for each in recent)
            output.copies.append(SlotCopy(slot.number, self.snapshots.add(snapshot, cached), 0, state=slot.number))
        return end


def _common_prefix(other: _Slot | Snapshot, seq: Sequence, most: int) -> int:
    """The number of first tokens, up to ``most``, that a sequence shares with ``other``; 0 if their salts differ."""
    low, high = 0, most if other.cache_salt == seq.cache_salt else 0
    while low < high:
        middle = (low + high + 1) // 2
        if other.token_ids[low:middle] == seq.token_ids[low:middle]:
            low = middle
        else:
            high = middle - 1
    return low
