"""Generation and evaluation read a committed checkpoint, on instances of their own, through the network."""

from __future__ import annotations

import math
from pathlib import Path

import numpy as np
import pytest
import torch

import dcnr
from dcnr.compute.datasets.text import load_tokenizer
from dcnr.compute.oracle import Trainer
from dcnr.model.recipe.dataset import Manifest, tokenizer_key
from dcnr.protocol.messages import RowsRef
from dcnr.protocol.session.events import CheckpointCommitted, Evaluated, StepDone
from dcnr.protocol.session.record import Record
from dcnr.runtime.local.supervisor import LocalNetwork

pytestmark = pytest.mark.trial


STEPS = 60


def test_greedy_text_is_that_of_the_checkpoint_in_one_process(tmp_path: Path) -> None:
    text = tmp_path / "text.txt"
    text.write_text("".join(f"def function_{i % 7}(x):\n    return x + {i % 11}\n\n" for i in range(3000)))
    model = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=300, context=16)
    with LocalNetwork(tmp_path / "network", 2, 1) as local, dcnr.connect(local.address) as client:
        run = client.train(
            model,
            data=str(text),
            tokenizer="bpe:300",
            steps=STEPS,
            batch_size=4,
            microbatches=2,
            optimizer=dcnr.AdamW(lr=1e-2),
            checkpoint_every=20,
            eval_every=30,
            eval_batches=2,
        )
        events = list(run)
        evaluated = [e for e in events if isinstance(e, Evaluated)]
        commits = [e.step for e in events if isinstance(e, CheckpointCommitted)]
        steps = [e for e in events if isinstance(e, StepDone)]
        assert commits[-1] == STEPS
        assert evaluated[-1].step == STEPS
        assert all(e.step in commits for e in evaluated)
        assert evaluated[-1].loss == pytest.approx(steps[-1].loss, abs=0.5)
        assert steps[-1].loss < steps[0].loss / 2
        assert evaluated[-1].perplexity == math.exp(evaluated[-1].loss)
        assert steps[-1].rows is None, "the speed of text is counted in tokens"

        # The reference: the oracle's loss of the same weights over the same held-out rows, batch by batch.
        found = run.validate()
        files = run.files()
        record = Record.from_bytes(files.record)
        oracle = Trainer(model, record.recipe, {"tokens": np.zeros((4, 16), int), "targets": np.zeros((4, 16), int)})
        states = run.manifest(files)
        oracle.load_states(STEPS, {vnode: run.state_object(files, states, vnode) for vnode in states.states})
        assert found.rows == found.held_out == record.rows_validation > 0
        rows = RowsRef(
            dataset=record.dataset,
            split="validation",
            context=16,
            rows=tuple(range(found.rows)),
            columns=("tokens", "targets"),
            token=files.rows_token,
        )
        assert found.step == STEPS
        held = client.columns(rows)
        assert found.loss == pytest.approx(oracle.loss(held), rel=1e-5)
        assert found.perplexity == math.exp(found.loss)
        logits = client.forward(run.id, {"tokens": held["tokens"]})["logits"]
        ranked = np.argsort(-logits, axis=-1, kind="stable")
        shares = [float((ranked[..., :k] == held["targets"][..., None]).any(-1).mean()) for k in (1, 3)]
        assert 0 < shares[0] < shares[1] < 1
        # Other batch sizes round differently, which may exchange classes of almost equal scores.
        assert found.accuracy == pytest.approx(shares[0], abs=1e-3)
        assert found.top_k_accuracy is None
        assert run.validate(top_k=3).top_k_accuracy == pytest.approx(shares[1], abs=1e-3)

        pieces = list(run.generate("def ", max_tokens=24, temperature=0.0))
        again = "".join(run.generate("def ", max_tokens=24, temperature=0.0))
        module = model.to_torch()
        module.load_state_dict(run.state_dict(as_torch=True))
        manifest = Manifest.from_bytes(client.dataset(client.session(run.id).info().dataset)[1])
        assert manifest.tokenizer is not None
        store = tmp_path / "network" / "store"
        tokenizer = load_tokenizer((store / tokenizer_key(manifest.tokenizer.sha256)).read_bytes())
        tokens = tokenizer.encode("def ")
        prompt = len(tokens)
        with torch.no_grad():
            for _ in range(24):
                logits = module(tokens=torch.tensor([tokens[-16:]]))
                tokens.append(int(logits[0, -1].argmax()))
        assert "".join(pieces) == again == tokenizer.decode(tokens[prompt:])
