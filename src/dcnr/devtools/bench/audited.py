"""The processes of a community that audits every interval of every PNode, for ``dcnr bench trust``."""

from __future__ import annotations

from dcnr.cli.main import main
from dcnr.orchestrator.audit.auditors import Auditors

if __name__ == "__main__":
    Auditors.rate = lambda self, peer: 1.0  # type: ignore[method-assign]
    main()
