"""Opens and tests the store of a ``--store`` URL."""

from __future__ import annotations

import asyncio
import os
import re
import tempfile
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from urllib.parse import unquote, urlsplit

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform import files
from dcnr.errors import (
    AlreadyExists,
    NotFound,
    NotInThisVersion,
    StoreError,
    StoreUnavailable,
    UsageError,
)
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.format import new_identity, read_identity
from dcnr.runtime.store.names import checked
from dcnr.runtime.store.probe import probe

_ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_PREFIX_CHARACTERS = 200
_OTHER_THREADS = ThreadPoolExecutor(8, "other-store")
"""Separate thread pool for the folder of a mirror: if its file system hangs, the primary store keeps its threads."""


async def open_store(url: str, environment: Mapping[str, str], limits: Limits = LIMITS) -> Store:
    """Open the store at a path, ``file:///folder`` or ``s3://bucket/prefix``, and create it if it is new.

    ``environment`` has the ``AWS_*`` variables with the S3 endpoint; obstore reads the keys from the process's environment. Raises
    :class:`NotInThisVersion` for other kinds of stores, :class:`StoreError` for an invalid URL, :class:`StoreUnavailable` if the store
    cannot be used or fails the test, and :class:`CorruptObject` for a damaged ``store.json``.
    """
    if urlsplit(url).scheme == "s3" and "://" in url:
        bucket = _bucket(url, environment, limits)
        await _initialize(_bucket(url, environment, _hurried(limits)), bucket)
        return bucket
    store = await asyncio.to_thread(FolderStore, folder_of(url))
    await _initialize(store)
    return store


async def open_other(environment: Mapping[str, str], url: str, create: bool) -> Store:
    """Open a second store, such as a mirror, like :func:`open_store`. Without ``create``, a missing one raises :class:`StoreUnavailable`."""
    missing = StoreUnavailable(f"there is no store at {url}")
    if url.startswith("s3://"):
        if not create and (await examine_store(url, environment))[1]:
            raise missing
        return await open_store(url, environment)
    root, loop = folder_of(url), asyncio.get_running_loop()
    if not create and not await loop.run_in_executor(
        _OTHER_THREADS, os.path.exists, files.long_path(root) / IDENTITY_KEY
    ):
        raise missing
    store = await loop.run_in_executor(_OTHER_THREADS, FolderStore, root, _OTHER_THREADS)
    await _initialize(store)
    return store


def mirror_url(given: str, store: str) -> str:
    """Returns the absolute URL for the value of ``--mirror``; '' for ``none``. Raises :class:`UsageError`."""
    if given.lower() == "none":
        return ""
    if re.match(r"(?!s3:|file:)[\w.@-]+:(?!//)", given) and not Path(given).drive:  # HOST:PATH, as for scp.
        raise UsageError(f"--mirror {given}: mount the folder of the other machine here, and give its path")
    try:
        url, own = (f"{_absolute(each).rstrip('/')}/" for each in (given, store))
    except (StoreError, NotInThisVersion) as error:
        raise UsageError(str(error).replace("--store", "--mirror")) from error
    if not given or url.startswith(own) or own.startswith(url):
        raise UsageError(f"--mirror {given}: expected a place apart from the store, {store}, or none")
    if not url.startswith("s3://") and os.path.isfile(folder_of(given)):
        raise UsageError(f"--mirror {given} is a file: give an empty folder")
    return url.rstrip("/")


def _absolute(url: str) -> str:
    return _bucket(url, {}, LIMITS).url if url.startswith("s3://") else Path(os.path.normpath(folder_of(url))).as_uri()


async def examine_store(url: str, environment: Mapping[str, str]) -> tuple[str, str]:
    """Test a store like :func:`open_store`, but create none. Returns its URL, and what :func:`open_store` would create. Also raises
    :class:`StoreError` if the parent of a missing folder is missing, which :func:`open_store` would create."""
    if urlsplit(url).scheme == "s3" and "://" in url:
        bucket = _bucket(url, environment, LIMITS)
        is_new = await _is_new(_bucket(url, environment, _hurried(LIMITS)), bucket)
        return bucket.url, "a store there" if is_new else ""
    root = folder_of(url)
    exists = root.exists()
    if (root / IDENTITY_KEY).exists() or (exists and not root.is_dir()):
        return (await open_store(url, environment, LIMITS)).url, ""
    place = root if exists else root.parent
    if not place.is_dir():
        raise StoreError(f"store {root.as_uri()} cannot be created: the folder {place} does not exist")
    try:
        # The properties of a store are those of its file system.
        with tempfile.TemporaryDirectory(prefix=".dcnr-", dir=place, ignore_cleanup_errors=True) as folder:
            store = FolderStore(Path(folder))
            store.url = root.as_uri()  # For messages.
            await probe(store)
    except OSError as error:
        raise StoreUnavailable(
            f"store {root.as_uri()} cannot be created: {error.strerror or error} ({place})"
        ) from error
    return root.as_uri(), "a store in this folder" if exists else "this folder"


def _hurried(limits: Limits) -> Limits:
    """Returns the limits with which a program that is being started soon reports a missing store."""
    return replace(limits, store_give_up_s=limits.store_open_s, store_request_timeout_s=limits.store_open_s)


async def _initialize(store: Store, patient: Store | None = None) -> None:
    """Check that the store can be used and has a known format. A new store gets its identity. ``patient``: as for ``probe``."""
    if await _is_new(store, patient):
        with suppress(AlreadyExists):
            await store.create(IDENTITY_KEY, new_identity())


async def _is_new(store: Store, patient: Store | None) -> bool:
    """Test that a store is usable and has a known format. Returns whether it is new: it has no ``store.json`` with its id yet."""
    try:
        await read_identity(store)
        new = False
    except NotFound:
        new = True
    await probe(store, patient)
    return new


def folder_of(url: str) -> Path:
    """The folder of a path or ``file:///folder``. Raises :class:`NotInThisVersion` and :class:`StoreError`."""
    if "://" not in url:
        if re.match(r"(s3|file):", url):
            raise StoreError(
                f"--store {url}: expected two slashes after the colon, as in s3://bucket/prefix or file:///folder"
            )
        return Path(url).expanduser().absolute()
    parts = urlsplit(url)
    if parts.scheme != "file":
        raise NotInThisVersion(
            f"--store {url}: not supported in this version; give a folder, file:///folder or s3://bucket/prefix"
        )
    path = unquote(parts.path)
    if parts.netloc in ("", "localhost"):
        return Path(path[1:] if Path(path[1:]).drive else path).absolute()  # On Windows, a drive follows the slash.
    share = Path(f"//{parts.netloc}{path}")  # On Windows, this is a UNC path, which has a drive.
    if ":" in parts.netloc or not share.drive:
        raise StoreError(f"--store {url}: a file URL has three slashes: file:///folder")
    return share


def _bucket(url: str, environment: Mapping[str, str], limits: Limits) -> Store:
    # Load obstore (20 MB) only when needed, because most orchestrators use a folder.
    from dcnr.runtime.store.s3 import S3Store

    parts = urlsplit(url)
    prefix = parts.path.strip("/")
    if not _BUCKET.fullmatch(parts.netloc) or parts.query or parts.fragment:
        raise StoreError(
            f"--store {url}: expected s3://bucket/prefix, with a bucket of 3 to 63 small letters and digits"
        )
    if prefix and len(checked(prefix)) > _PREFIX_CHARACTERS:
        raise StoreError(
            f"--store {url}: the prefix has {len(prefix)} characters, at most {_PREFIX_CHARACTERS} are allowed"
        )
    endpoint = next((environment[name] for name in _ENDPOINTS if environment.get(name)), None)
    if endpoint is not None:
        where = urlsplit(endpoint)
        if where.scheme not in ("http", "https") or not where.hostname:
            raise StoreError(f"the S3 endpoint must be http://host:port or https://host, found {endpoint!r}")
    return S3Store(parts.netloc, prefix or None, endpoint, limits)
