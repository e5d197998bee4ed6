"""Opens the reader of local and remote data files. Importing this module loads neither HTTP nor S3 clients."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import cache
from typing import TYPE_CHECKING

from dcnr.base.limits import LIMITS, Limits

if TYPE_CHECKING:
    from dcnr.compute.datasets.remote.buckets import Buckets
    from dcnr.compute.datasets.remote.files import Sources


def open_sources(data_from: Sequence[str], only: bool = False, limits: Limits = LIMITS) -> Sources:
    """Returns a reader of URIs with this process's S3 settings. ``data_from``: hosts that may be private; ``only``: allow no others."""
    from dcnr.compute.datasets.remote.addresses import Permission
    from dcnr.compute.datasets.remote.files import Sources

    @cache
    def buckets() -> Buckets:
        from dcnr.compute.datasets.remote.buckets import Buckets

        return Buckets(os.environ, limits)

    return Sources(Permission(hosts=frozenset(data_from), only=only), buckets, limits)
