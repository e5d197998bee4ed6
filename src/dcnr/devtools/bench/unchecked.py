"""Entry point for the baseline of ``dcnr bench trust``: the command line, patched to run a community without receipts and audits."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dcnr.cli.main import main
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.steps import hosting
from dcnr.orchestrator.steps.tickets import tickets


def _without_receipts(*arguments: Any) -> Any:
    return replace(tickets(*arguments), receipts=False)


if __name__ == "__main__":
    hosting.__dict__["tickets"] = _without_receipts
    AuditContext.wanted = False  # type: ignore[assignment, method-assign]
    main()
