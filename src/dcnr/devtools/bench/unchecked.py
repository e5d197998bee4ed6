"""Entry point for the baseline of ``dcnr bench trust``: the command line, patched to run a community without receipts and audits."""

from __future__ import annotations

from dcnr.cli.main import main
from dcnr.orchestrator.audit.context import AuditContext

if __name__ == "__main__":
    AuditContext.wanted = False  # type: ignore[assignment, method-assign]
    main()
