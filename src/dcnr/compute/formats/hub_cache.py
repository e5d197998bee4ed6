"""The cache of ``huggingface_hub``, which other programs share. Its folders can be read without that library.

::

    models--OWNER--NAME/blobs/ETAG                 the content of a file
    models--OWNER--NAME/snapshots/COMMIT/FILE      a link to it
    models--OWNER--NAME/refs/REVISION              the commit of a branch or tag
"""

from __future__ import annotations

import os
import re
import shutil
from contextlib import suppress
from pathlib import Path

from dcnr.base.platform.durable import replace_whole, replacing
from dcnr.compute.formats.small_files import some
from dcnr.errors import UnknownName, UsageError

COMMIT = re.compile(r"[0-9a-f]{40}")
MAIN = "main"
_PREFIX, _SEPARATOR = "models--", "--"


def repository(cache: Path, name: str) -> Path:
    """Returns the folder ``models--OWNER--NAME`` of a model in the Hugging Face cache."""
    return cache / f"{_PREFIX}{name.replace('/', _SEPARATOR)}"


def name_of(folder: Path) -> str:
    """Returns the hub name of the model in a ``models--`` cache folder; '' for any other folder."""
    if not folder.name.startswith(_PREFIX) or not (folder / "snapshots").is_dir():
        return ""
    return folder.name.removeprefix(_PREFIX).replace(_SEPARATOR, "/")


def origin_of(folder: Path) -> dict[str, str | int]:
    """Returns the origin to record for a release made from this folder. It has no path, because the community sees it."""
    folder = folder.resolve()
    return origin_in(folder) or {"folder": folder.name}


def origin_in(path: Path) -> dict[str, str | int]:
    """Returns the hub name and commit in the path of a snapshot, which may be one of another machine; empty for any other path."""
    repository = path.parent.parent.name
    if path.parent.name != "snapshots" or not repository.startswith(_PREFIX):
        return {}
    return {"hub": repository.removeprefix(_PREFIX).replace(_SEPARATOR, "/"), "revision": path.name}


def check_revision(revision: str) -> None:
    """Raises :class:`UsageError` if a revision ('' = the newest) could lead out of the folder ``refs``. Git allows no such name."""
    if revision and (".." in revision or "" in revision.split("/") or re.search(r"[\\:\x00-\x20]", revision)):
        raise UsageError(f"revision: found {revision!r}, expected a branch, tag or commit", argument="revision")


def snapshot(folder: Path, revision: str = "") -> Path:
    """Returns the snapshot folder of a revision ('' = ``main``) in a ``models--`` folder. Raises :class:`UnknownName` if it has none."""
    commits = sorted(path.name for path in (folder / "snapshots").iterdir() if path.is_dir())
    refs = {
        path.relative_to(folder / "refs").as_posix(): path.read_text(encoding="ascii", errors="replace").strip()
        for path in sorted((folder / "refs").rglob("*"))
        if path.is_file()
    }
    unnamed = [commit for commit in commits if commit not in refs.values()]
    if (revision or MAIN) in refs:
        matches = [commit for commit in commits if commit == refs[revision or MAIN]]
    elif revision in ("", MAIN):
        matches = unnamed  # A download by commit leaves no ref.
    else:
        matches = [commit for commit in commits if commit.startswith(revision)]
    if len(matches) != 1:
        known = [*(ref for ref, commit in refs.items() if commit in commits), *unnamed]
        remedy = f"choose one of {some(known)} with --revision" if known else "download the model again"
        raise UnknownName(f"{folder} has no snapshot of the revision {revision or MAIN!r}: {remedy}")
    return folder / "snapshots" / matches[0]


def link(blob: Path, path: Path) -> None:
    """Link a blob into a snapshot, or copy it if links are not supported. Raises ``OSError``."""
    path.parent.mkdir(parents=True, exist_ok=True)
    if not path.exists():
        path.unlink(missing_ok=True)  # A link whose blob was deleted.
    for make, source in ((path.symlink_to, os.path.relpath(blob, path.parent)), (path.hardlink_to, blob)):
        with suppress(OSError):  # Another process was faster, or the link is refused, as a symbolic one on Windows.
            make(source)
        if path.exists():
            return
    with blob.open("rb") as content, replacing(path, private=False, same=True) as copy:
        shutil.copyfileobj(content, copy)


def write_ref(folder: Path, revision: str, commit: str) -> None:
    """Record the commit of a revision ('' = ``main``), by which programs find the snapshot without the hub."""
    if revision == commit:
        return
    ref = folder / "refs" / (revision or MAIN)
    with suppress(OSError):  # A read-only cache is still usable.
        ref.parent.mkdir(parents=True, exist_ok=True)
        replace_whole(ref, commit.encode(), private=False)
