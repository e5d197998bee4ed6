"""The recomputing process of ``dcnr session verify``: reads a folder, prints JSON lines, ends.

It is a separate process, because the number of threads changes bits and must be set before torch is loaded.
"""

from __future__ import annotations

import json
import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from dcnr.cli.verification.kernels import adopt, all_cores
from dcnr.client.blocking import Client
from dcnr.client.wiring import connect
from dcnr.community.trust.on_demand import OnDemand
from dcnr.community.trust.recomputation import state_file
from dcnr.errors import Refused
from dcnr.ids import VNodeId, sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.io import node_packages
from dcnr.model.model import Model
from dcnr.protocol.session.record import Record
from dcnr.runtime.process.child import json_lines


class NetworkRows:
    """The training examples of a session's dataset, fetched from the network a microbatch at a time."""

    def __init__(self, net: Client, session: str, record: Record, columns: Sequence[str]) -> None:
        self.total = record.rows_train
        self._net, self._session, self._record, self._columns = net, session, record, tuple(columns)
        self._token = net.session(session).files().rows_token
        self._rows: tuple[int, ...] = ()
        self._fetched: dict[str, np.ndarray[Any, Any]] = {}

    def take(self, column: str, rows: Sequence[int]) -> np.ndarray[Any, Any]:
        """Returns one column of the given examples. All columns are fetched at once and cached for the next call."""
        if tuple(rows) != self._rows:
            try:
                self._fetched = self._fetch(tuple(rows))
            except Refused:  # Recomputing may take longer than a token is valid.
                self._token = self._net.session(self._session).files().rows_token
                self._fetched = self._fetch(tuple(rows))
            self._rows = tuple(rows)
        return self._fetched[column]

    def _fetch(self, rows: tuple[int, ...]) -> dict[str, np.ndarray[Any, Any]]:
        return self._net.columns(self._record.reference("train", rows, self._columns, self._token))


def _hashes(objects: Mapping[VNodeId, bytes]) -> dict[VNodeId, str]:
    return {vnode: sha256_of(data) for vnode, data in objects.items()}


def _distance(model: Model, ours: Mapping[VNodeId, bytes], folder: Path, step: int) -> float:
    """Returns the L2 distance between the recomputed weights and the session's after ``step``, relative to the norm of those."""
    from dcnr.compute.training import torch_arithmetic
    from dcnr.compute.training.state_object import read_weights

    squares = norm = 0.0
    for vnode, data in ours.items():
        specs = model.vnodes[vnode].parameters
        theirs = read_weights((folder / state_file(step, vnode)).read_bytes(), specs, torch_arithmetic)
        for key, tensor in read_weights(data, specs, torch_arithmetic).items():
            squares += float((tensor.double() - theirs[key]).square().sum())
            norm += float(theirs[key].double().square().sum())
    return math.sqrt(squares / (norm or 1.0))


@json_lines
def main() -> Iterator[dict[str, Any]]:
    """Yields this process's numeric class. Then trains from the base step to the last checkpoint, and yields every loss and, at each
    checkpoint, every state's sha256 and, for a mixed session, the distance of the weights."""
    folder, portable = Path(sys.argv[1]), sys.argv[2] == "1"
    node_packages.install()
    request = json.loads((folder / "request.json").read_bytes())
    asked = request["numeric_class"]
    numeric_class = adopt(asked, request["threads"], portable, int8_base=asked == INT8_CLASS)
    from dcnr.compute.oracle import Trainer
    from dcnr.compute.training.environment import supports_portable

    yield {"numeric_class": numeric_class, "portable_supported": asked != INT8_CLASS and supports_portable()}
    record = Record.from_bytes((folder / "record.json").read_bytes())
    definition = from_canonical_json((folder / "definition.json").read_bytes())
    commits = set(request["commits"])
    columns = list(record.computed(analyse(definition)).column_specs())
    with connect(request["address"]) as net:
        rows = NetworkRows(net, request["session"], record, columns)
        trainer = Trainer(definition, record.recipe, rows, rewrites=record.rewrites, engines=all_cores())
        frozen = {}
        if request["base_vnodes"]:
            vnodes = map(VNodeId, request["base_vnodes"])
            objects = OnDemand(vnodes, lambda vnode: (folder / state_file(request["base_step"], vnode)).read_bytes())
            if request["base_step"]:
                trainer.load_states(request["base_step"], objects)
            else:
                trainer.load_weights(objects)
            frozen = {vnode: sha256 for vnode, sha256 in _hashes(objects).items() if vnode in trainer.model.frozen}
        while trainer.steps_done < max(commits):
            done = trainer.step()
            yield {"step": done.step, "loss": done.loss}
            if done.step in commits:
                states = trainer.state_objects()
                distance = _distance(trainer.model, states, folder, done.step) if record.recipe.mixed else 0.0
                yield {"commit": done.step, "states": frozen | _hashes(states), "distance": distance}


if __name__ == "__main__":
    main()
