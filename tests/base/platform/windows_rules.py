"""A stand-in for the rules of Windows' file systems that Wine does not enforce. It runs on Linux, for the files below one folder.

The real :mod:`dcnr.base.platform.windows.files` runs on a model of the system's calls, and an audit hook applies these rules to everything else:

- A file that any process has open or mapped cannot be replaced.
- A file cannot be renamed or deleted while it is mapped, or open without shared deletion, as Python's own ``open`` leaves it.
- A virus scanner holds each new file against the first attempts to rename, replace or delete it.
- A folder cannot be opened or deleted like a file, and only a file that is open for writing can be flushed.
- Paths end at 260 characters unless they have the prefix, for which a second leading slash stands.

What Windows would not refuse, but get wrong, is noted as a violation: a reserved name, names that differ only in case, and a lock on bytes
that could be content.
"""

import collections
import contextlib
import ctypes.wintypes
import errno
import fcntl
import importlib.util
import os
import re
import sys
import time
import types
from pathlib import Path
from unittest import mock

from dcnr.base.platform import files

VARIABLE = "WINDOWS_FILE_RULES"
"""Names the folder for which child processes follow the rules."""
SCANS = 2
_SHARES_DELETION = os.O_NONBLOCK
"""Marks a descriptor. It means nothing for a file, and other processes see it in ``/proc``."""
_RESERVED = re.compile(r'(?is)(con|prn|aux|nul|com[0-9]|lpt[0-9])(\..*)?|.*[. ]|.*[<>:"\\|?*].*')
_EVENTS = frozenset({"open", "os.mkdir", "os.link", "os.rename", "os.remove", "os.scandir"})
_active = []


def failure(number, winerror, path=None):
    error = OSError(number, f"Windows error {winerror}", path)
    error.winerror = winerror
    return error


class Rules:
    def __init__(self, root):
        self.root = str(root)
        self.file_system = "NTFS"
        self.flushed = []
        self.module = self._load()
        self._scans = collections.Counter()
        self._notes = Path(f"{root}.notes")
        self._notes.mkdir(exist_ok=True)
        self.register()

    def register(self):
        (self._notes / f"{os.getpid()}.process").touch()

    def noted(self, kind):
        """The ``violations`` or ``refusals`` of all processes."""
        file = self._notes / kind
        return file.read_text().splitlines() if file.exists() else []

    def _note(self, kind, text):
        with (self._notes / kind).open("a") as file:
            file.write(f"{text}\n")

    # --- the system's calls ---------------------------------------------------------------------------------

    def _load(self):
        def function(library, name, *signature, checked=True):
            return getattr(self, name, None)

        modules = {
            "msvcrt": types.SimpleNamespace(get_osfhandle=int, open_osfhandle=self.open_osfhandle),
            "dcnr.base.platform.windows.api": types.SimpleNamespace(function=function),
        }
        spec = importlib.util.find_spec("dcnr.base.platform.windows.files")
        module = importlib.util.module_from_spec(spec)
        with mock.patch.dict(sys.modules, modules), mock.patch.object(sys, "platform", "win32"):
            spec.loader.exec_module(module)
        module.os = types.SimpleNamespace(**vars(os), O_NOINHERIT=0)
        module._owner_only = lambda inherited=False: ctypes.c_int()
        module.long_path = self._long_path
        module.make_private = lambda path, thorough=False: None  # Wine has the access control lists.
        return module

    @staticmethod
    def _long_path(path, room=260):
        absolute = os.path.abspath(path)
        return path if absolute.startswith("//") or len(absolute) + room < 248 else Path(f"/{absolute}")

    def CreateFileW(self, name, access, sharing, attributes, creation, options, template):
        if os.path.isdir(name):
            if not options & 0x02000000:
                raise failure(errno.EACCES, 5, name)
            return os.open(name, os.O_RDONLY | (os.O_APPEND if access & 0x40000004 else 0))
        flags = {0x80000000: os.O_RDONLY, 0x40000000: os.O_WRONLY, 0xC0000000: os.O_RDWR}.get(access, os.O_RDONLY)
        flags |= {1: os.O_CREAT | os.O_EXCL, 2: os.O_CREAT | os.O_TRUNC, 3: 0, 4: os.O_CREAT}[creation]
        try:
            return os.open(
                name, flags | (_SHARES_DELETION if sharing & 4 else 0), 0o666 if attributes is None else 0o600
            )
        except NotADirectoryError:
            raise failure(errno.ENOENT, 3, name) from None

    def CreateDirectoryW(self, name, attributes):
        os.mkdir(name, 0o700)

    @staticmethod
    def open_osfhandle(handle, flags):
        fcntl.fcntl(handle, fcntl.F_SETFL, fcntl.fcntl(handle, fcntl.F_GETFL) | flags)
        return handle

    def LockFileEx(self, handle, flags, reserved, low, high, overlapped):
        if overlapped[2] < 1 << 44:
            self._note("violations", f"byte {overlapped[2]} is locked, so others cannot read it")
        try:
            fcntl.flock(handle, (fcntl.LOCK_EX if flags & 2 else fcntl.LOCK_SH) | (fcntl.LOCK_NB if flags & 1 else 0))
        except BlockingIOError:
            raise failure(errno.EACCES, 33) from None

    def FlushFileBuffers(self, handle):
        if not fcntl.fcntl(handle, fcntl.F_GETFL) & (os.O_WRONLY | os.O_RDWR | os.O_APPEND):
            raise failure(errno.EACCES, 5)
        self.flushed.append(os.readlink(f"/proc/self/fd/{handle}"))

    def GetVolumeInformationByHandleW(self, handle, label, size, serial, longest, features, name, characters):
        features._obj.value, name.value = 0x00400008 if self.file_system == "NTFS" else 0, self.file_system

    # --- everything else ------------------------------------------------------------------------------------

    def audit(self, event, arguments):
        count = 2 if event in ("os.link", "os.rename") else 1
        given = [os.fspath(each) for each in arguments[:count] if isinstance(each, str | Path)]
        if event == "os.remove" and arguments[1] != -1:  # shutil.rmtree gives names relative to an open folder.
            given = [f"/{os.readlink(f'/proc/self/fd/{arguments[1]}')}/{given[0]}"]
        paths = [os.path.normpath(f"/{each.lstrip('/')}") for each in given]
        if not paths or not paths[-1].startswith(f"{self.root}/"):
            return
        for each in given:
            if len(each) >= (248 if event == "os.mkdir" else 260) and not each.startswith("//"):
                self._note("violations", f"{each} is too long")
                raise failure(errno.ENOENT, 206, each)
        if event not in ("os.remove", "os.scandir") and (event != "open" or arguments[2] & os.O_CREAT):
            self._check_name(paths[-1])
        if event == "os.link" and self.file_system != "NTFS":
            raise failure(errno.EINVAL, 1, paths[0])
        if event in ("os.rename", "os.remove"):
            for path, replaced in zip(paths, (False, True), strict=False):
                if reason := self._obstacle(path, replaced, event):
                    self._note("refusals", f"{event} {path}: {reason}")
                    raise failure(errno.EACCES, 5 if replaced else 32, given[0])

    def _check_name(self, path):
        folder, name = os.path.split(path)
        if _RESERVED.fullmatch(name):
            self._note("violations", f"{path} is reserved")
        with contextlib.suppress(OSError):
            if any(other != name and other.lower() == name.lower() for other in os.listdir(folder)):
                self._note("violations", f"{path} differs from another name only in case")

    def _obstacle(self, path, replaced, event):
        try:
            status = os.lstat(path)
        except OSError:
            return ""
        if os.path.isdir(path):
            return "a folder" if replaced or event == "os.remove" else ""
        for process in self._notes.glob("*.process"):
            if reason := _use(f"/proc/{process.stem}", status, replaced):
                return reason
        if time.time() - status.st_mtime < 60:
            self._scans[path, status.st_ino] += 1
            return "scanned" if self._scans[path, status.st_ino] <= SCANS else ""
        return ""


def _use(process, status, replaced):
    """How a process uses a file, if that is an obstacle."""
    with contextlib.suppress(OSError):  # It has ended.
        if re.search(rf" {status.st_ino} +/", Path(process, "maps").read_text()):
            return "mapped"
        for number in os.listdir(f"{process}/fd"):
            with contextlib.suppress(OSError):  # It was just closed.
                if os.path.samestat(os.stat(f"{process}/fd/{number}"), status):
                    flags = int(re.search(r"flags:\s*(\d+)", Path(process, "fdinfo", number).read_text())[1], 8)
                    if replaced or not flags & _SHARES_DELETION:
                        return "open"
    return ""


def _hook(event, arguments):
    if event in _EVENTS and _active[1:]:
        _active[-1].audit(event, arguments)


@contextlib.contextmanager
def enforced(root):
    """Applies the rules below ``root`` in this process."""
    if not _active:  # Hooks cannot be removed.
        _active.append(None)
        sys.addaudithook(_hook)
        os.register_at_fork(after_in_child=lambda: [rules.register() for rules in _active[1:]])
    rules = Rules(root)
    names = "open_descriptor", "read_at", "retrying", "lock", "sync_file", "sync_folder", "long_path", "limitations"
    with mock.patch.multiple(files, **{name: getattr(rules.module, name) for name in names}):
        _active.append(rules)
        try:
            yield rules
        finally:
            _active.pop()
