"""The lock file that gives a home folder to one process at a time, and names that process."""

from __future__ import annotations

import os
from pathlib import Path

from dcnr.base.platform import files
from dcnr.base.platform.durable import lock, open_file
from dcnr.errors import Unavailable

_PID_BYTES = 32
"""Bytes of the first line of a home folder's lock file, which has the process id."""


def user_of(home: Path) -> int:
    """Returns the id of the process that uses a home folder; 0 = none does."""
    try:
        file = files.open_descriptor(home / "lock", os.O_RDWR)
    except FileNotFoundError:
        return 0
    try:
        if lock(file, home / "lock"):
            return 0
        # Without locks, the newest user is in the file, and may have ended.
        process = _process_in(file)
        return process if _still_runs(process, file) else 0
    except BlockingIOError:
        return _process_in(file)
    finally:
        os.close(file)


def named_user(home: Path) -> int:
    """Like :func:`user_of`, but without testing the lock, which a process that starts at that moment would find taken."""
    import psutil

    try:
        with open_file(home / "lock") as file:
            process = _process_in(file.fileno())
            runs = _still_runs(process, file.fileno()) and psutil.Process(process).status() != psutil.STATUS_ZOMBIE
    except (FileNotFoundError, psutil.Error):
        return 0
    return process if runs else 0


def last_user(home: Path) -> int:
    """Returns the id of the last process that has locked a home folder, which may have ended; 0 = none has."""
    try:
        with open_file(home / "lock") as file:
            return _process_in(file.fileno())
    except FileNotFoundError:
        return 0


def _process_in(file: int) -> int:
    return int(files.read_at(file, _PID_BYTES, 0).decode(errors="replace").strip() or 0)


def _still_runs(process: int, file: int) -> bool:
    """Whether the process that wrote a lock file still runs. Its id may have been given to another one since."""
    import psutil

    from dcnr.base.platform.process_start import is_start_of

    try:
        if started := files.read_at(file, 256, _PID_BYTES).decode(errors="replace").strip():
            return is_start_of(process, started)
        # A lock file may have no start. Times of day can only be compared until the clock is corrected.
        return process > 0 and psutil.Process(process).create_time() <= os.fstat(file).st_mtime + 1
    except psutil.Error:
        return False


def lock_home(path: Path) -> int:
    from dcnr.base.platform.process_start import start_of

    file = files.open_descriptor(path, os.O_RDWR | os.O_CREAT)
    try:
        lock(file, path)
    except BlockingIOError:
        holder = files.read_at(file, _PID_BYTES, 0).decode(errors="replace").strip() or "unknown"
        os.close(file)
        raise Unavailable(f"home folder {path.parent} is in use by process {holder}; choose another --home") from None
    os.ftruncate(file, 0)
    os.write(file, f"{os.getpid():<{_PID_BYTES - 1}}\n{start_of(os.getpid())}\n".encode())
    return file
