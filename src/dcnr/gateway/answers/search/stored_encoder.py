"""Downloads the community's encoder from the store, one piece at a time."""

from __future__ import annotations

import asyncio
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from dcnr.base.limits import LIMITS
from dcnr.base.platform import files
from dcnr.base.platform.durable import lock, open_file, remove
from dcnr.documents.calls import Calls
from dcnr.documents.encoder_pieces import PIECE_BYTES, hashes_in, manifest_of
from dcnr.errors import ProtocolError, Unavailable
from dcnr.ids import is_sha256, sha256_of
from dcnr.protocol import messages as m

_PREFIX = "encoder-"
_LOCK_POLL_S = 0.2


async def fetch_encoder(calls: Calls, id: str, folder: Path) -> Path:
    """Returns the verified file of the encoder ``id`` in ``folder``, and deletes those of other encoders. An intact file needs no call,
    and an interrupted download is resumed. Raises :class:`~dcnr.errors.DCNRError`."""
    if not is_sha256(id):
        raise ProtocolError("the id of the encoder is not a sha256")
    target = folder / f"{_PREFIX}{id}"
    partial = target.with_suffix(".partial")
    try:
        files.make_private_folder(folder)
        with open_file(folder / "encoder.lock", "ab") as guard:
            await _wait_for_lock(guard, folder)
            delete_encoders(folder, keep=id)
            if not await asyncio.to_thread(_is_intact, target, id):
                await _download(calls, id, partial)
                files.retrying(os.replace, partial, target)
    except OSError as error:
        raise Unavailable(f"the encoder cannot be saved in {folder}: {error.strerror}") from error
    return target


def delete_encoders(folder: Path, keep: str = "") -> None:
    """Deletes the complete and partial files of all encoders but the one with the id ``keep``."""
    for file in folder.glob(f"{_PREFIX}*"):
        if file.stem != f"{_PREFIX}{keep}":
            with suppress(OSError):  # Windows keeps a file that is mapped.
                remove(file)


async def _wait_for_lock(guard: BinaryIO, folder: Path) -> None:
    """Waits for the download of another process. It polls, because a blocked thread could not be cancelled."""
    while True:
        with suppress(BlockingIOError):
            lock(guard.fileno(), folder)
            return
        await asyncio.sleep(_LOCK_POLL_S)


def _is_intact(path: Path, id: str) -> bool:
    with suppress(FileNotFoundError), open_file(path) as file:
        return sha256_of(manifest_of(file)) == id
    return False


async def _download(calls: Calls, id: str, partial: Path) -> None:
    """Completes a partial file, from its first wrong or missing piece on."""
    wanted = hashes_in(await _piece(calls, id))
    with open_file(partial, "a+b") as file:
        present = hashes_in(await asyncio.to_thread(manifest_of, file))
        done = 0
        # The last piece is always downloaded, so that the file ends with it.
        while done < min(len(present), len(wanted) - 1) and present[done] == wanted[done]:
            done += 1
        file.truncate(done * PIECE_BYTES)
        _check_space(partial.parent, len(wanted[done:]) * PIECE_BYTES)
        file.seek(0, os.SEEK_END)
        for sha256 in wanted[done:]:
            await asyncio.to_thread(file.write, await _piece(calls, sha256))


def _check_space(folder: Path, size_bytes: int) -> None:
    """Refuses a download that would fill the disk, on which search by keywords would fail too."""
    needed_bytes = size_bytes + LIMITS.home_free_least_bytes
    if shutil.disk_usage(folder).free < needed_bytes:
        raise Unavailable(f"the encoder needs {needed_bytes / 2**20:.0f} MiB of free space in {folder}")


async def _piece(calls: Calls, sha256: str) -> bytes:
    data = (await calls.expect(m.ReadEncoderPiece(sha256=sha256), m.EncoderPiece)).data
    if sha256_of(data) != sha256:
        raise Unavailable(
            "the store's encoder is incomplete or damaged: a producer repairs it with `dcnr documents encoder`"
        )
    return data
