"""The scheduler: continuous batching, chunked prefill and preemption.

Each running sequence has a *slot* of the KV cache. A step is a flat batch of *rows*, one per token: (slot, position, token id). Sequences
are admitted when the block manager has blocks for their prompt, and get more as they grow. If none is left, a sequence is preempted and
later recomputed, which gives the same tokens. The oldest is never preempted, so none starves.

The sequences with one cache salt, such as a person's, are a *tenant*. Tenants share the batch equally: the one that runs the fewest is
admitted first, and the one that runs the most is preempted, also to admit another's. Within that order, it is first come, first served.

Several steps may be in flight in a pipeline. Each stage runs them in order, so a token counts as computed once it is scheduled, and a
prompt's next chunk need not wait for a result. A *draft* is a chunk of guessed tokens: each of its rows samples a token as usual, and
at the first that differs from the guess, the sequence is cut back, and its later rows in flight are ignored.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping

from dcnr.compute.inference.adapter_turns import AdapterTurns
from dcnr.compute.inference.block_manager import BlockManager, Slot
from dcnr.compute.inference.sequences import LogitsRow, SchedulerOutput, Sequence
from dcnr.model.requests import LENGTH, STOP

_MAX_LOGITS = 32
"""Rows with logits at which a step takes no more for prompt logprobs or audits. With a large vocabulary, each needs megabytes."""
_OLDEST_PROMPT_TURN = 8
"""Every so many steps, the oldest prompt is prefilled first, so that a stream of shorter ones cannot starve it."""


class Scheduler:
    """Chooses the tokens of each step. :meth:`postprocess` gets their results in the order of :meth:`schedule`."""

    def __init__(
        self,
        block_manager: BlockManager,
        *,
        max_num_seqs: int,
        token_budget: int,
        mixed_token_budget: int,
        stages: int = 1,
        turns: AdapterTurns | None = None,
    ) -> None:
        """``token_budget``: prefill tokens per step; ``mixed_token_budget``: the same for a step in which other sequences decode.
        With ``turns``, each step has the sequences of only one replica."""
        assert max_num_seqs <= block_manager.num_slots
        self.block_manager, self._max_num_seqs = block_manager, max_num_seqs
        self._token_budget, self._mixed_token_budget, self._stages = token_budget, mixed_token_budget, stages
        self._turns = turns
        self._step = 1
        self._next = SchedulerOutput()
        """The next step, which keeps its evictions and rollbacks while it has no rows."""
        self.waiting: deque[Sequence] = deque()
        self.running: dict[Sequence, Slot] = {}
        """The admitted sequences, the oldest first."""

    def add(
        self,
        prompt: Collection[int],
        max_len: int,
        stop: Collection[int] = (),
        *,
        logits_from: int | None = None,
        cache_salt: str = "",
        given: int = 0,
        replica: int = 0,
    ) -> Sequence:
        """Queues a sequence. ``max_len`` must fit the KV memory, and leave something to compute. ``given``: the number of
        generated tokens with which ``prompt`` ends."""
        seq = Sequence(
            token_ids=[*prompt],
            prompt_len=len(prompt) - given,
            max_len=max_len,
            stop_token_ids=frozenset(stop),
            logits_from=logits_from,
            cache_salt=cache_salt,
            replica=replica,
        )
        assert 0 < len(seq.token_ids) <= max_len <= self.block_manager.max_model_len
        assert len(seq.token_ids) < max_len or (logits_from is not None and max_len > 1)
        self.waiting.append(seq)
        return seq

    def abort(self, seq: Sequence) -> None:
        """Drops a sequence, unless it has finished already."""
        seq.ended = True
        if seq in self.waiting:
            self.waiting.remove(seq)
        if seq in self.running:
            self._release(seq)

    # --- steps -------------------------------------------------------------------------------------------------

    def decoding(self) -> list[Sequence]:
        """The sequences that the next step decodes: its share of those that wait for no result, so that each stage gets a batch."""
        missing = {seq: seq.num_needed_tokens - slot.num_computed_tokens for seq, slot in self.running.items()}
        share = math.ceil(sum(count <= 1 for count in missing.values()) / self._stages)
        ready = [seq for seq, count in missing.items() if count == 1]
        return sorted(ready, key=lambda seq: seq.last_step)[:share]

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
        work = {}
        for seq, slot in self.running.items():
            if seq.num_needed_tokens - slot.num_computed_tokens > 1:
                _, prefix = self.block_manager.longest_prefix(slot, seq)
                work[seq] = seq.num_needed_tokens - prefix
        return work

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
        active = self._turns.choose(self.running) if self._turns else self.running
        for seq in dict.fromkeys((*self.decoding(), *drafts)):
            if seq in active:
                slot = self.running[seq]
                self._extend_draft(output, slot, seq, drafts.get(seq, ()))
                self._add_rows(output, slot, seq, seq.num_needed_tokens + len(seq.draft))
        decodes = any(
            seq.prompt_len < len(seq.token_ids) <= slot.num_computed_tokens for seq, slot in self.running.items()
        )
        token_budget = self._mixed_token_budget if output.rows or decodes else self._token_budget
        if max_prefill_tokens is not None:
            token_budget = min(token_budget, max_prefill_tokens)
        self._prefill(output, token_budget, active)
        assert self.running or not self.waiting, "a sequence waits for memory that nobody will free"
        if not output.rows:
            return None
        if self._turns:
            self._turns.count_step(prefills=output.prefill_tokens > 0)
        self.block_manager.record_writes(output, self.running)
        self._next = SchedulerOutput()
        self._step += 1
        return output

    def _extend_draft(self, output: SchedulerOutput, slot: Slot, seq: Sequence, tokens: Iterable[int]) -> None:
        """Adds guessed tokens to a sequence's draft, until one would end the sequence or need another sequence's memory."""
        for token in tokens:
            length = len(seq.token_ids) + len(seq.draft) + 1
            if length >= seq.max_len or token in seq.stop_token_ids:
                return
            if not self.block_manager.reserve(output, slot, length):
                return
            if not seq.draft:
                self.block_manager.begin_draft(output, slot)
            seq.draft.append(token)
            seq.num_drafted_tokens += 1
            output.draft_tokens += 1

    def _prefill(self, output: SchedulerOutput, token_budget: int, active: Collection[Sequence]) -> None:
        """Chunked prefill: gives the token budget to the prompts with the least work left, which minimizes the mean time to first token."""
        work = self._prefill_work()
        prompts, block_size = [seq for seq in work if seq in active], self.block_manager.block_size
        if self._step % _OLDEST_PROMPT_TURN:
            prompts.sort(key=work.__getitem__)
        for seq in prompts:
            slot, left = self.running[seq], token_budget - output.prefill_tokens
            if output.prefill_tokens and work[seq] > left:
                break  # A part of another prompt would only delay the first token of this step's.
            if seq.logits_from is not None and len(output.logits) >= _MAX_LOGITS:
                continue
            self.block_manager.copy_prefix(output, slot, seq)
            end = min(seq.num_needed_tokens, slot.num_computed_tokens + left)
            if seq.logits_from is not None:
                end = min(end, max(slot.num_computed_tokens, seq.logits_from - 1) + _MAX_LOGITS - len(output.logits))
            if slot.num_computed_tokens + block_size <= end < seq.num_needed_tokens:
                end -= end % block_size
            end = self.block_manager.plan_snapshots(output, slot, seq, end)
            output.prefill_tokens += end - slot.num_computed_tokens
            self._add_rows(output, slot, seq, end)

    def _add_rows(self, output: SchedulerOutput, slot: Slot, seq: Sequence, end: int) -> None:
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

    def _roll_back(self, slot: Slot, seq: Sequence) -> None:
        """Drops a sequence's draft, and the tokens that are being sampled for it."""
        self.block_manager.roll_back(self._next, slot, seq)
        seq.draft.clear()
        seq.rollbacks += 1

    # --- admission and preemption ------------------------------------------------------------------------------

    def _grow(self, output: SchedulerOutput) -> bool:
        """Gives the running sequences the blocks for their next token, by preemption if need be. Returns whether none was preempted."""
        count = len(self.running)
        for seq, slot in list(self.running.items()):
            while seq in self.running and not self.block_manager.reserve(output, slot, seq.num_needed_tokens):
                self._preempt(self._victim())
        return len(self.running) == count

    def fit_batch(self, max_num_seqs: int, num_blocks: int) -> SchedulerOutput:
        """Preempts sequences until the rest fit a resized KV cache. No step may be in flight.

        Returns the evictions and rollbacks that are still to be done, which no later step has.
        """
        self._max_num_seqs = max_num_seqs
        while len(self.running) > max_num_seqs or sum(slot.num_blocks for slot in self.running.values()) > num_blocks:
            self._preempt(self._victim())
        pending, self._next = self._next, SchedulerOutput()
        return pending

    def _running_by_tenant(self) -> Counter[str]:
        return Counter(seq.cache_salt for seq in self.running)

    def _victim(self) -> Sequence:
        """The sequence to preempt next: the newest of the tenants that run the most."""
        running = self._running_by_tenant()
        return max(reversed(self.running), key=lambda seq: running[seq.cache_salt])

    def _preempt(self, seq: Sequence) -> None:
        """Puts a sequence back at the head of the queue."""
        slot = self.running[seq]
        self._release(seq)
        if seq.logits_from is not None:  # Logits are given out once.
            seq.logits_from = max(seq.logits_from, slot.num_computed_tokens + 1)
        self.waiting.appendleft(seq)

    def _admit(self, output: SchedulerOutput) -> None:
        """Moves sequences from waiting to running, while there is room or preempting those beyond their tenants' shares makes room."""
        while self.waiting:
            running = self._running_by_tenant()
            seq = min(self.waiting, key=lambda waiting: running[waiting.cache_salt])
            self.waiting.remove(seq)
            # Others keep as many as this tenant will run. With fewer, two tenants would preempt each other in turn.
            if not self._has_room(seq, self._oldest_of_each_tenant(running[seq.cache_salt] + 1)):
                # The sequence holds up the queue, so it must win ties. Otherwise the others would run before it, one at a time.
                self.waiting.appendleft(seq)
                break
            while not self._has_room(seq, self.running):
                self._preempt(self._victim())
            self.running[seq] = self.block_manager.allocate(output, seq)

    def _oldest_of_each_tenant(self, count: int) -> dict[Sequence, Slot]:
        """The running sequences that are left if each tenant keeps at most ``count``."""
        kept, seen = {}, Counter[str]()
        for seq, slot in self.running.items():
            seen[seq.cache_salt] += 1
            if seen[seq.cache_salt] <= count:
                kept[seq] = slot
        return kept

    def _has_room(self, seq: Sequence, running: Mapping[Sequence, Slot]) -> bool:
        """Whether ``max_num_seqs`` and the KV memory allow a sequence beside ``running``."""
        return len(running) < self._max_num_seqs and self.block_manager.can_allocate(seq, running)

    def _release(self, seq: Sequence) -> None:
        """Takes a sequence out of the batch, without its draft. Its slot joins the prefix cache."""
        slot = self.running.pop(seq)
        self._roll_back(slot, seq)
        self.block_manager.free(slot, self._step)
