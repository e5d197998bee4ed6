"""The measured memory of LoRA on an int8 base against its estimate, on a PNode without torch."""

import json
from contextlib import suppress
from dataclasses import replace

import psutil
import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.devtools.bench.serve_load import model
from dcnr.model.analysis import analyse
from tests.e2e.test_int8_base import start_orchestrator
from tests.e2e.test_light import start_light
from tests.e2e.test_misbehaving import processes
from tests.model.test_int8_memory import session_bytes
from tests.waiting import until

__all__ = ["processes"]

TEMPLATE = "{% for m in messages %}{{ m.content }}\n{% endfor %}"


def family_bytes(pnode):
    """The summed PSS of a process and its descendants, as if they shared no library with other processes."""
    anonymous, files = 0, {}
    for process in (pnode, *pnode.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            for mapping in process.memory_maps():
                anonymous += mapping.anonymous
                files[mapping.path] = max(files.get(mapping.path, 0), mapping.rss - mapping.anonymous)
    return anonymous + sum(files.values())


@pytest.mark.plain_processes
@pytest.mark.trial(long=True)
@pytest.mark.timeout(400)
def test_training_with_checkpoints_and_evaluations_stays_a_little_below_its_estimate(processes, tmp_path):
    # SmolLM3-3B's depth and the size of its adapter, at a sixteenth of its width.
    graph = dcnr.templates.llama(36, 128, 2, vocab=300, context=1024, hidden=688, tied=True)
    lora = dcnr.LoRA(rank=120, base_precision="int8")
    estimate = session_bytes(analyse(graph.definition()), lora)
    lengths = [1015, 40, 90, 300] * 5
    chats = ({"prompt": "x" * length, "completion": f"{number:4}"} for number, length in enumerate(lengths))
    (tmp_path / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
    address, limit = start_orchestrator(processes), estimate + LIMITS.pnode_overhead_bytes
    pnode = psutil.Process(start_light(processes, "light", address, "--memory", str(limit), "--threads", "1").pid)
    with dcnr.connect(address) as client:
        client.add_release(replace(model(graph), chat_template=TEMPLATE, generation={"eos_token_id": [10]}), "base")
        samples = [family_bytes(pnode)]
        options = {"steps": 2, "batch_size": 4, "checkpoint_every": 1, "eval_every": 1}
        client.train("base", str(tmp_path / "chats.jsonl"), lora=lora, **options)

        def is_evaluated():
            samples.append(family_bytes(pnode))
            return sum(event.kind == "evaluated" for event in client.events()) == 2

        until(is_evaluated)
    growth = max(samples) - samples[0]
    print(f"idle {samples[0] >> 20} MiB, training adds {growth >> 20} MiB, estimated {estimate >> 20} MiB")  # noqa: T201
    assert samples[0] < LIMITS.pnode_overhead_bytes
    assert 0.8 < growth / estimate <= 1
