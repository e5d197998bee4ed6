"""``dcnr.local``: a network in child processes, for the duration of a ``with`` block."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

from dcnr.base.platform.progress_bar import Update, progress_bar
from dcnr.client.blocking import Client
from dcnr.client.ports import Toolkit
from dcnr.runtime.local.supervisor import Child, LocalNetwork


class LocalClient:
    """Starts one orchestrator and ``pnodes`` PNodes, returns a :class:`Client`, and ends all of them with the block.

    ``home``: the folder for all data; ``None`` = a temporary folder, which is removed at the end. ``portable``: the PNodes compute like
    ``dcnr pnode --portable``. ``memory_bytes``: for the model on each PNode; ``None`` = together, they offer what is available.
    ``device``, ``gpu_memory_bytes``: the GPU of the first PNode, as with ``dcnr pnode --device`` and ``--gpu-memory``.
    ``progress``: show what is started in a notebook, or on standard error if that is a terminal.
    """

    def __init__(self, toolkit: Toolkit, pnodes: int, home: str | Path | None, progress: bool, **options: Any) -> None:
        """``options``: further keywords of :class:`LocalNetwork`."""
        self._toolkit = toolkit
        self._temporary = (
            tempfile.TemporaryDirectory(prefix="dcnr-", ignore_cleanup_errors=True) if home is None else None
        )
        self._home = Path(self._temporary.name if self._temporary else str(home))
        self._pnodes = pnodes
        self._progress = progress
        self._starting: list[str] = []
        self._update: Update = lambda text, done, total: None
        self._network = LocalNetwork(self._home, pnodes, on_start=self._tell, **options)
        self._client: Client | None = None

    def start(self) -> Client:
        """Start the network without a ``with`` block, as in a notebook, until :meth:`stop`. A second call returns the same client."""
        if self._client is not None:
            return self._client
        with progress_bar(status=True, enabled=self._progress) as self._update:
            self._network.start()
            what = f"{self._pnodes} PNode{'s' if self._pnodes != 1 else ''}"
            self._update(f"network at {self._network.address}: {what}, home {self._home}", 1, 1)
        try:
            self._client = Client(self._network.address, self._toolkit)
        except BaseException:
            self.stop()
            raise
        return self._client

    def stop(self) -> None:
        """Close the client, end all processes, and remove a temporary home."""
        if self._client is not None:
            self._client.close()
            self._client = None
        self._network.stop()
        if self._temporary is not None:
            self._temporary.cleanup()

    def __enter__(self) -> Client:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _tell(self, child: Child) -> None:
        """Show which processes are being started."""
        if child.ready:
            self._starting.remove(child.name)
        else:
            self._starting.append(child.name)
        ready = sum(other.ready for other in self._network.children)
        self._update(f"starting {', '.join(self._starting)}" if self._starting else "", ready, 1 + self._pnodes)
