"""A GGUF file in the shape of Llama 3 8B, with random Q4_K_M weights, is served and fine-tuned within the memory of one laptop."""

import os
import threading
import time
from contextlib import contextmanager, suppress

import numpy as np
import psutil
import pytest

import dcnr
from dcnr.base.sizes import size
from dcnr.devtools.bench import serve_load
from tests.random_gguf import LLAMA_8B, SMALL, write_random

pytestmark = pytest.mark.plain_processes


TOKENS = 512


@contextmanager
def sampled_memory(pid):
    """Yields a list that gets the summed PSS of a process and its descendants, once a second and at the end."""
    samples, ended, parent = [], threading.Event(), psutil.Process(pid)

    def sample():
        with suppress(psutil.NoSuchProcess):
            samples.append(sum(one.memory_full_info().pss for one in (parent, *parent.children(recursive=True))))

    def keep_sampling():
        while not ended.wait(1):
            sample()

    thread = threading.Thread(target=keep_sampling)
    thread.start()
    try:
        yield samples
    finally:
        ended.set()
        thread.join()
        sample()


@pytest.mark.trial(long=True)
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("config", "memory_bytes"), [(SMALL, 1 << 30), (LLAMA_8B, 7 << 30)], ids=["small", "8b"])
def test_one_pnode_serves_and_trains_within_its_memory(tmp_path, config, memory_bytes):
    if config is LLAMA_8B and "GGUF_TRIAL" not in os.environ:
        pytest.skip("takes minutes and 20 GB of disk space: set GGUF_TRIAL=1")
    file, started = tmp_path / "random.gguf", time.monotonic()

    def report(what, samples=()):
        peak = f", peak {size(max(samples))}" if samples else ""
        print(f"after {time.monotonic() - started:.0f} s: {what}{peak}", flush=True)  # noqa: T201

    write_random(file, config)
    report(f"wrote {size(file.stat().st_size)}")
    # Each byte is a token, and the question with the template has 17.
    talk = [{"role": "user", "content": "?"}, {"role": "assistant", "content": ("abc " * TOKENS)[: TOKENS - 18] + "."}]
    records = [{"messages": talk}]
    with (
        serve_load.serving(dcnr.pretrained(file), 1, 2, gateway=True, memory_bytes=memory_bytes) as local,
        dcnr.connect(local.address) as net,
    ):
        file.unlink()
        report("imported")
        assert [example.length for example in net.chat_examples(records, serve_load.NAME)] == [TOKENS]
        with sampled_memory(local.pnodes[0].pid) as training:
            dataset = net.add_data(records, like=serve_load.NAME, split=0.0)
            run = net.train(serve_load.NAME, dataset, lora=dcnr.LoRA(), steps=1, batch_size=1)
            run.wait(progress=False)
        report(f"trained with the loss {run.losses[1]:.3f}", training)
        # Serving comes second, because a session would wait for the memory of a replica.
        with sampled_memory(local.pnodes[0].pid) as serving, serve_load.connected(local) as connection:
            answer = serve_load.complete(connection, prompt=serve_load.PROMPT, max_tokens=8, min_tokens=8)
        report("served", serving)
        assert answer["usage"]["completion_tokens"] == 8
        assert np.isfinite(run.losses[1])
    assert max(serving + training) <= memory_bytes
