"""Checkpoint manifests, which list the state objects of a committed checkpoint."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from dcnr.base.json_documents import field_values, parsing
from dcnr.errors import ProtocolError, UsageError
from dcnr.ids import Instance, Sha256, VNodeId, sha256_of
from dcnr.model.graph import json_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredState:
    """Reference to the stored weights and optimizer state of one VNode. ``version`` is the number of updates of its weights."""

    sha256: Sha256
    size_bytes: int
    version: int
    instance: Instance


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointManifest:
    """The checkpoint of ``step``: one state object per VNode with parameters, and the hash of the ``previous`` manifest. ``losses`` and
    ``scales`` (clipping factors, of clipped steps only) cover the steps since the previous manifest."""

    step: int
    states: Mapping[VNodeId, StoredState]
    losses: tuple[tuple[int, float], ...]
    previous: Sha256 | None
    scales: tuple[tuple[int, float], ...] = ()

    def to_bytes(self) -> bytes:
        states = {v: [s.sha256, s.size_bytes, s.version, s.instance] for v, s in self.states.items()}
        return json_bytes(field_values(self) | {"states": states})

    @property
    def sha256(self) -> Sha256:
        return sha256_of(self.to_bytes())

    def check(self, step: int, versions: Mapping[VNodeId, int]) -> None:
        """Raises :class:`ProtocolError` unless the manifest is complete and consistent: of ``step``, with exactly the VNodes in
        ``versions``, each at its version, all written by one instance."""
        if self.step != step:
            raise ProtocolError(f"it is of step {self.step}, but its commit is of step {step}")
        if strange := sorted(self.states.keys() ^ versions.keys()):
            what = "has no state" if strange[0] in versions else "has a state of an unknown VNode"
            raise ProtocolError(f"it {what}: {strange[0]} ({len(self.states)} states, expected {len(versions)})")
        for vnode, state in self.states.items():
            if state.version != versions[vnode]:
                raise ProtocolError(f"its state of {vnode} is of step {state.version}, expected {versions[vnode]}")
        instances = sorted({state.instance for state in self.states.values()})
        if len(instances) > 1:
            raise ProtocolError(f"its states are of several instances: {', '.join(map(str, instances))}")

    @staticmethod
    def from_bytes(data: bytes, sha256: Sha256 | None = None) -> CheckpointManifest:
        """Parse a manifest. Raises :class:`ProtocolError` if it is malformed or its hash is not ``sha256``."""
        if sha256 is not None and sha256_of(data) != sha256:
            raise ProtocolError(f"the manifest's hash is not {sha256}")
        with parsing("manifest"):
            value: dict[str, Any] = json.loads(data)
            return CheckpointManifest(
                step=int(value["step"]),
                states={
                    VNodeId(v): StoredState(
                        sha256=Sha256(s[0]), size_bytes=int(s[1]), version=int(s[2]), instance=Instance(int(s[3]))
                    )
                    for v, s in value["states"].items()
                },
                losses=tuple((int(s), float(loss)) for s, loss in value["losses"]),
                previous=None if value["previous"] is None else Sha256(value["previous"]),
                scales=tuple((int(s), float(scale)) for s, scale in value.get("scales", ())),
            )


def checkpoint_named(text: str) -> tuple[str, int | None]:
    """Parses ``SESSION[@STEP]``; a step of ``None`` means the newest. No other name has an '@'. Raises :class:`UsageError`."""
    name, at, step = text.partition("@")
    if at and not (step.isascii() and step.isdecimal()):
        raise UsageError(f"found {text!r}, expected SESSION or SESSION@STEP, such as 4f2a90c1@200")
    return name, int(step) if at else None
