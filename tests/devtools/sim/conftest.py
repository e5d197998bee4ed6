"""What several simulated tests of audits share."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from dcnr.community.membership.roster import Node
from dcnr.orchestrator.audit.pipeline.audits import Audits


@pytest.fixture
def results(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Counts how audits end."""
    found: Counter[str] = Counter()
    decided: Any = Audits._decided

    def counted(audits: Audits, audit: Any, result: str) -> None:
        found[result] += 1
        decided(audits, audit, result)

    monkeypatch.setattr(Audits, "_decided", counted)
    return found


@pytest.fixture
def busy_auditors(monkeypatch: pytest.MonkeyPatch) -> None:
    """No trusted PNode is idle, so training gets only its drawn audits."""
    monkeypatch.setattr(Node, "is_idle", lambda node, but=None: False)
