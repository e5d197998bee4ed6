"""The baseline of ``dcnr bench finetune --lora``: ``peft`` trains LoRA adapters in float32, in a child process."""

from __future__ import annotations

import gc
import importlib
import time
from collections.abc import Iterator, Sequence
from typing import Any

from dcnr.base.platform.allocator import return_freed_memory
from dcnr.base.platform.available_memory import available_bytes
from dcnr.devtools.bench.processes import match_instruction_set, peak_bytes, prepare_baseline, replies
from dcnr.model.lora import LoRA
from dcnr.model.recipe.dataset import IGNORED_TARGET

Example = tuple[Sequence[int], Sequence[bool]]
"""The tokens of an example, and whether each counts in the loss."""
_HEADROOM = 3.0
"""Memory of a microbatch as a multiple of the tensors that autograd keeps: logits and gradients come on top, and microbatches of other
lengths fragment the heap (measured: with 1.8, SmolLM2-1.7B runs out of 24 GB)."""


def baseline(folder: str) -> Iterator[dict[str, Any]]:
    """In a child process: replies to each request with the result of :meth:`Peft.train`."""
    match_instruction_set()
    prepare_baseline()
    return replies(Peft(folder).train)


class Peft:
    """Trains the model in a folder. It is loaded for each training, so that it takes no memory while the PNode trains."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._torch, self._peft, self._transformers = map(importlib.import_module, ("torch", "peft", "transformers"))
        self._transformers.logging.set_verbosity_error()
        self._transformers.logging.disable_progress_bar()

    def train(
        self,
        batches: list[list[Example]],
        rates: list[float],
        seed: int = 0,
        checkpointing: bool = False,
        save: str = "",
    ) -> dict[str, Any]:
        """Takes a step of AdamW per batch, and writes the adapter to the folder ``save``, if any. Returns the time at which each step
        ended, the examples per microbatch, and the peak memory of this process."""
        torch, lora = self._torch, LoRA()
        torch.manual_seed(seed)
        config = self._peft.LoraConfig(r=lora.rank, lora_alpha=lora.alpha, target_modules="all-linear")
        model = self._transformers.AutoModelForCausalLM.from_pretrained(self._folder, dtype=torch.float32)
        model = self._peft.get_peft_model(model, config).train()
        if checkpointing:  # transformers 5 has renamed the method.
            getattr(model, "activation_checkpointing_enable", model.gradient_checkpointing_enable)()
        trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
        optimizer, times = torch.optim.AdamW(trained, fused=True), []
        rows = self._fitting_rows(model, batches)
        for batch, rate in zip(batches, rates, strict=True):
            for first in range(0, len(batch), rows):
                part = batch[first : first + rows]
                (self._loss(model, part) * _targets(part) / _targets(batch)).backward()
            torch.nn.utils.clip_grad_norm_(trained, 1.0)
            optimizer.param_groups[0]["lr"] = rate
            optimizer.step()
            optimizer.zero_grad()
            times.append(time.perf_counter())
        if save:
            model.save_pretrained(save)
        del model
        gc.collect()
        return_freed_memory()
        return {"times": times, "rows": rows, "peak_bytes": peak_bytes()}

    def _loss(self, model: Any, examples: Sequence[Example]) -> Any:
        """Returns the mean loss of examples, which are padded to the longest, as the data collators of ``transformers`` do."""
        torch, shape = self._torch, (len(examples), max(len(tokens) for tokens, _ in examples))
        ids, attended = torch.zeros((2, *shape), dtype=torch.int64)
        counted = torch.zeros(shape, dtype=torch.bool)
        for row, (tokens, mask) in enumerate(examples):
            end = len(tokens)
            ids[row, :end], attended[row, :end], counted[row, :end] = torch.tensor(tokens), 1, torch.tensor(mask)
        labels = ids.where(counted, IGNORED_TARGET)
        return model(input_ids=ids, attention_mask=attended, labels=labels, use_cache=False).loss

    def _fitting_rows(self, model: Any, batches: list[list[Example]]) -> int:
        """Returns the most examples per microbatch for which this machine has the memory, judged by what autograd keeps of the first."""
        kept: dict[int, int] = {}

        def count(tensor: Any) -> Any:
            kept[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
            return tensor

        with self._torch.autograd.graph.saved_tensors_hooks(count, lambda tensor: tensor):
            self._loss(model, batches[0][:1])
        for parameter in model.parameters():
            kept.pop(parameter.untyped_storage().data_ptr(), None)
        longest = max(len(tokens) for batch in batches for tokens, _ in batch)
        example_bytes = _HEADROOM * sum(kept.values()) * longest / len(batches[0][0][0])
        return max(1, min(len(batches[0]), int(available_bytes() / example_bytes)))


def _targets(examples: Sequence[Example]) -> int:
    return sum(sum(mask) for _, mask in examples)
