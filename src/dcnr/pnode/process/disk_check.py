"""Tells a volunteer at the PNode's start if the community's model does not fit within the disk limit."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform.durable import replace_whole
from dcnr.base.sizes import mb
from dcnr.errors import DCNRError, Unavailable
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.packed_base import whole_base
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import CURRENT, FORMAT, Release
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.home.home_cleanup import DISK_WARNING

logger = logging.getLogger("dcnr.pnode.process.main")

_GIB = 1 << 30
_FIRST_PAUSE_S = 0.25
"""Pause after the first call that no orchestrator has answered. Each further one is twice as long."""
_LONGEST_PAUSE_S = 60.0


async def check_disk(
    joined: asyncio.Event, ask: Callable[[m.Message], Awaitable[Any]], home: HomeFolder, tell: Callable[[str], None]
) -> None:
    """Compares the current release with the disk limit once the PNode has ``joined``. ``ask`` calls an orchestrator.
    The warning, or nothing, is also written to the home, for the command that installs a service."""
    await joined.wait()
    try:
        warning = await asyncio.to_thread(disk_warning, *await _current_model(ask), home)
    except DCNRError as error:  # The community may have no model yet. Work that does not fit is refused in any case.
        logger.info("the disk limit was not compared with the community's model: %s", error)
        warning = ""
    if warning:
        tell(f"warning: {warning}")
    with suppress(OSError):
        await asyncio.to_thread(replace_whole, home.path / DISK_WARNING, warning.encode())


async def _current_model(ask: Callable[[m.Message], Awaitable[Any]]) -> tuple[Release, bytes]:
    """Returns the current release and the definition of its model, as soon as an orchestrator answers. Raises
    :class:`DCNRError`."""
    pause_s = _FIRST_PAUSE_S
    while True:
        with suppress(Unavailable):
            releases = await ask(m.ListReleases(name=CURRENT, newest_format=FORMAT))
            release = Release.from_bytes(releases.releases[0].description)
            return release, (await ask(m.GetNetwork(network=release.network))).definition
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)


def disk_warning(release: Release, definition: bytes, home: HomeFolder) -> str:
    """Returns why a release does not fit into a home, and the remedy; '' = it fits. ``definition``: that of its
    model."""
    written = analyse(from_canonical_json(definition))
    objects = {vnode: one.sha256 for vnode, one in release.weights.items() if vnode not in release.adapters}
    base = whole_base(written, rewritten(written, SERVING), objects)
    sizes = {one.sha256: one.size_bytes for one in release.weights.values()}
    need_bytes = home.weights.peak_bytes(sizes, base)
    home.space.scan()  # The default limit follows from the disk.
    if need_bytes <= home.space.high_water_bytes:
        return ""
    enough_gib = int(need_bytes / LIMITS.disk_high_water_share) // _GIB + 1
    return (
        f"the disk limit of {mb(home.space.effective_limit_bytes)} is too small for the community's model, "
        f"whose weights take up to {mb(need_bytes)}. This machine may refuse work, or need more memory. "
        f"To raise the limit:  dcnr limits --disk {enough_gib}GiB"
    )
