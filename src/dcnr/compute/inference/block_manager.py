"""The block manager: which slot of the KV cache holds which tokens, in how many blocks (pages), and prefix caching.

It only keeps the books: its decisions become the ``frees`` and ``copies`` of a step, which :mod:`dcnr.compute.inference.kv_cache` carries out in
each pipeline stage. The slot of an ended sequence keeps its keys and values, until another sequence continues them or needs the room.

For a model with state per sequence, a slot also has the state after its computed tokens. Prefill chunks then end where a later request is
likely to branch off, and the state there is kept in a snapshot. The state before a draft is kept too: a rollback restores it, and
the accepted tokens are computed again.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from dcnr.compute.inference.sequences import SchedulerOutput, Sequence, SlotCopy
from dcnr.compute.inference.snapshots import Snapshot, Snapshots

_MIN_COPY_TOKENS = 16
"""A cached prefix is copied from another slot if that saves this many tokens. A copy costs as much as computing a few."""
_GENERATION_PROMPT_TOKENS = 16
"""Last tokens of a prompt that the next turn may lack: chat templates remove the reasoning block, which the generation prompt opens."""
_MESSAGE_TOKENS = 256
"""Length of a short message. A snapshot before it serves a prompt that differs only there, such as another question about a document."""
_MIN_SNAPSHOT_TOKENS = 32
"""Least distance to the previous snapshot, unless one is for the next turn. Each costs an additional step."""


@dataclass(slots=True, kw_only=True, eq=False)
class Slot:
    """The block manager's record of one slot of the KV cache. Without a sequence, it is an entry of the prefix cache."""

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


class BlockManager:
    """Gives sequences their slots and blocks, like nano-vllm's class of this name. ``output`` is always the step that is being planned."""

    def __init__(
        self,
        *,
        slots: range,
        num_blocks: int,
        block_size: int,
        snapshot_slots: range = range(0),
        rollback_slot: int | None = None,
    ) -> None:
        """``snapshot_slots``: further slots, for a model with state per sequence and only then. ``rollback_slot``: one more, with which such
        a model can have one draft in flight."""
        assert len(slots) <= len(snapshot_slots or slots)
        self._slots = {number: Slot(number=number) for number in slots}
        self.num_slots, self._num_blocks, self.block_size = len(slots), num_blocks, block_size
        self._stateful, self.snapshots = bool(snapshot_slots), Snapshots(snapshot_slots)
        self._rollback_slot, self._rollback_length = rollback_slot, 0
        self.max_model_len = num_blocks * block_size + 1
        """Length of the longest sequence for which there is KV memory."""

    def can_allocate(self, seq: Sequence, running: Mapping[Sequence, Slot]) -> bool:
        """Whether there are blocks for a waiting sequence beside those of ``running``."""
        needed = self._blocks_for(seq.num_needed_tokens)
        for other, slot in running.items():
            # A spare block for each that can still grow, or the new sequence would soon be preempted.
            if self._blocks_for(other.max_len - 1) > slot.num_blocks:
                needed += 1
        return needed <= self._blocks_beside(running.values())

    def allocate(self, output: SchedulerOutput, seq: Sequence) -> Slot:
        """Gives a sequence a slot with the blocks for its tokens. A prefix that is cached in the slot counts as computed."""
        num_blocks = self._blocks_for(seq.num_needed_tokens)
        slot, prefix = self._choose_slot(output, seq, num_blocks)
        if not seq.last_step:  # After a preemption, the prefix is its own work.
            seq.num_cached_tokens = prefix
        if 0 < prefix < slot.num_computed_tokens and self._stateful:
            output.copies.append(self._copy(slot, slot, prefix))
        # A prompt's last token may merge with the text that follows.
        seq.appended = prefix > 0 and self._matched(slot, seq) >= slot.prompt_len - 1
        slot.seq, slot.token_ids, slot.prompt_len, slot.cache_salt = seq, seq.token_ids, seq.prompt_len, seq.cache_salt
        # A slot that is taken over keeps all its blocks until it is written.
        slot.num_computed_tokens, slot.num_blocks = prefix, max(num_blocks, slot.num_blocks)
        return slot

    def reserve(self, output: SchedulerOutput, slot: Slot, num_tokens: int) -> bool:
        """Gives a slot the blocks for ``num_tokens``: free ones, then those of the prefix cache. Returns whether they suffice."""
        while slot.num_blocks < self._blocks_for(num_tokens):
            if self._blocks_beside(self._slots.values()) > 0:
                slot.num_blocks += 1
                continue
            cached = [idle for idle in self._slots.values() if idle.seq is None and idle.num_blocks]
            if not cached:
                return False
            self._evict(output, min(cached, key=lambda idle: idle.released_step))
        return True

    def record_writes(self, output: SchedulerOutput, running: Mapping[Sequence, Slot]) -> None:
        """Counts the rows of a complete step as computed."""
        for number, position, _ in output.rows:
            self._slots[number].num_computed_tokens = self._slots[number].num_cache_tokens = position + 1
        for seq, slot in running.items():
            # A slot that was taken over or cut back gives up its surplus with the next write.
            slot.num_blocks = min(slot.num_blocks, self._blocks_for(max(slot.num_cache_tokens, seq.num_needed_tokens)))

    def free(self, slot: Slot, step: int) -> None:
        """Ends the slot's sequence. Its keys and values stay, for prefix caching."""
        assert slot.seq is not None
        slot.seq, slot.token_ids = None, slot.token_ids[: slot.num_computed_tokens]
        slot.num_blocks, slot.released_step = self._blocks_for(slot.num_cache_tokens), step

    def begin_draft(self, output: SchedulerOutput, slot: Slot) -> None:
        """Keeps the slot's state per sequence, if the model has any, for :meth:`roll_back`."""
        if self._stateful:
            assert self._rollback_slot is not None
            self._rollback_length = slot.num_computed_tokens
            output.copies.append(SlotCopy(slot.number, self._rollback_slot, 0, state=slot.number))

    def roll_back(self, output: SchedulerOutput, slot: Slot, seq: Sequence) -> None:
        """Cuts the sequence's draft off its slot. The next write truncates the KV cache in all stages."""
        if seq.draft and self._rollback_slot is not None:
            slot.num_computed_tokens = self._rollback_length
            output.copies.append(SlotCopy(slot.number, slot.number, self._rollback_length, state=self._rollback_slot))
        slot.num_computed_tokens = min(slot.num_computed_tokens, len(seq.token_ids))

    def resize(
        self, output: SchedulerOutput, *, num_slots: int, num_snapshots: int, has_rollback: bool, num_blocks: int
    ) -> dict[int, int]:
        """Takes other numbers of slots and blocks, which must suffice for the running sequences, and evicts what no longer fits.

        The slots in use stay the first ones of the KV cache, whatever each is for. Returns the new number of each that moves for that.
        """
        self.num_slots, self._num_blocks = num_slots, num_blocks
        self.max_model_len = num_blocks * self.block_size + 1
        for slot in sorted((one for one in self._slots.values() if one.seq is None), key=lambda one: one.released_step):
            if len(self._slots) > num_slots:
                self._evict(output, self._slots.pop(slot.number))
            elif self._blocks_beside(self._slots.values()) < 0:
                self._evict(output, slot)
        self.snapshots.keep(num_snapshots, self._cached())

        numbers, used = range(num_slots + num_snapshots + has_rollback), {*self._slots, *self.snapshots.slots.values()}
        unused = [number for number in reversed(numbers) if number not in used]
        moves = {number: unused.pop() for number in sorted(used) if number not in numbers}
        slots = [*self._slots.values(), *(Slot(number=unused.pop()) for _ in range(num_slots - len(self._slots)))]
        for slot in slots:
            slot.number = moves.get(slot.number, slot.number)
        self._slots = {slot.number: slot for slot in slots}
        self._rollback_slot = unused.pop() if has_rollback else None
        self.snapshots.renumber(moves, unused)
        return moves

    def _blocks_for(self, num_tokens: int) -> int:
        return -(-num_tokens // self.block_size)

    def _blocks_beside(self, slots: Iterable[Slot]) -> int:
        """The number of blocks that are left beside those of ``slots``."""
        return self._num_blocks - sum(slot.num_blocks for slot in slots)

    def _choose_slot(self, output: SchedulerOutput, seq: Sequence, num_blocks: int) -> tuple[Slot, int]:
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

    def _continues(self, slot: Slot, seq: Sequence) -> bool:
        """Whether a sequence has nearly all that is of use in a slot. With state per sequence, that is the slot's prompt: no snapshot lies
        in the response, which the chat template is likely to rewrite."""
        matched = self._matched(slot, seq)
        if self._stateful and matched >= slot.prompt_len - _GENERATION_PROMPT_TOKENS:
            return True
        return slot.num_computed_tokens - matched < self.block_size

    @staticmethod
    def _evict(output: SchedulerOutput, slot: Slot) -> None:
        if slot.num_cache_tokens:
            output.frees.append(slot.number)
            # A copy of the slot to itself is a rollback, which has nothing left to restore.
            output.copies = [copy for copy in output.copies if not copy.source == copy.target == slot.number]
        slot.token_ids = []
        slot.num_computed_tokens = slot.num_cache_tokens = slot.num_blocks = slot.released_step = 0

    # --- prefix caching ----------------------------------------------------------------------------------------

    def copy_prefix(self, output: SchedulerOutput, slot: Slot, seq: Sequence) -> None:
        """Prefix caching between slots: copies the prompt's prefix from an idle or running slot that has computed more of it."""
        source, prefix = self.longest_prefix(slot, seq)
        if source is not slot:
            seq.num_cached_tokens += prefix - slot.num_computed_tokens
            slot.num_computed_tokens = prefix
            output.copies.append(self._copy(source, slot, prefix))

    def longest_prefix(self, slot: Slot, seq: Sequence) -> tuple[Slot, int]:
        """The slot from which a running sequence continues best, with the length of its prefix: its own ``slot``, unless a copy pays."""
        least = slot.num_computed_tokens + _MIN_COPY_TOKENS
        start = seq.token_ids[:least]
        source, longest = slot, slot.num_computed_tokens
        for other in self._slots.values():
            if other.num_computed_tokens >= least and other.token_ids[:least] == start:
                prefix = self._cached_prefix(other, seq)
                if prefix >= least and prefix > longest:
                    source, longest = other, prefix
        return source, longest

    def _copy(self, source: Slot, target: Slot, length: int) -> SlotCopy:
        """The entry of :attr:`SchedulerOutput.copies` that gives ``target`` a prefix that :meth:`_cached_prefix` has found."""
        if not self._stateful or length == source.num_computed_tokens:
            return SlotCopy(source.number, target.number, length)
        snapshot = self.snapshots.along(source.cache_salt, source.token_ids[:length])[-1]
        return SlotCopy(source.number, target.number, length, state=self.snapshots.slots[snapshot])

    def _cached_prefix(self, slot: Slot, seq: Sequence) -> int:
        """Length of the sequence's prefix from which it can continue with what the slot has cached."""
        matched = self._matched(slot, seq)
        if not self._stateful or matched == slot.num_computed_tokens:
            return matched
        return self.snapshots.longest(seq.cache_salt, seq.token_ids[:matched])

    @staticmethod
    def _matched(slot: Slot, seq: Sequence) -> int:
        """Length of the sequence's prefix whose keys and values the slot has. Tokens whose logits are needed are always computed."""
        first_logits = seq.num_needed_tokens if seq.logits_from is None else min(seq.logits_from, seq.num_needed_tokens)
        return _common_prefix(slot, seq, min(slot.num_computed_tokens, first_logits - 1))

    def plan_snapshots(self, output: SchedulerOutput, slot: Slot, seq: Sequence, end: int) -> int:
        """Takes a snapshot if one is due before a prefill chunk. Returns the chunk's ``end``, or an earlier one at which the next is due.

        They are due before the generation prompt, a short message before that, and where the prompt branches off from a known one.
        """
        if not self._stateful or (seq.logits_from is not None and seq.logits_from < seq.prompt_len):
            return end
        start, last = slot.num_computed_tokens, seq.prompt_len - _GENERATION_PROMPT_TOKENS
        known: list[Slot | Snapshot] = [*self._slots.values(), *self.snapshots.slots]
        branch_points = {_common_prefix(other, seq, last) for other in known}
        for position in sorted({last, last - _MESSAGE_TOKENS, *branch_points}):
            if not start <= position < end:
                continue
            snapshot = Snapshot(seq.cache_salt, seq.token_ids[:position], seq.appended)
            gap = position - self.snapshots.longest(seq.cache_salt, snapshot.token_ids)
            if gap < (1 if position == last else _MIN_SNAPSHOT_TOKENS):
                continue
            if position > start:
                return position
            target = self.snapshots.add(snapshot, self._cached())
            output.copies.append(SlotCopy(slot.number, target, 0, state=slot.number))
        return end

    def _cached(self) -> Iterable[tuple[str, list[int]]]:
        """The salt and the computed tokens of each slot, the most recently used first."""
        recent = sorted(self._slots.values(), key=lambda slot: (slot.seq is None, -slot.released_step))
        return ((slot.cache_salt, slot.token_ids[: slot.num_computed_tokens]) for slot in recent)


def _common_prefix(other: Slot | Snapshot, seq: Sequence, most: int) -> int:
    """The number of first tokens, up to ``most``, that a sequence shares with ``other``; 0 if their salts differ."""
    low, high = 0, most if other.cache_salt == seq.cache_salt else 0
    while low < high:
        middle = (low + high + 1) // 2
        if other.token_ids[low:middle] == seq.token_ids[low:middle]:
            low = middle
        else:
            high = middle - 1
    return low
