"""Files on Windows, which refuses to replace a file that is open, and to delete one that is mapped or that another program has open."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import functools
import io
import msvcrt
import os
import sys
import threading
from collections.abc import Callable, Iterator
from ctypes import byref
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID, LPWSTR, MAX_PATH, WORD
from pathlib import Path

from dcnr.base.platform.windows.api import function

assert sys.platform == "win32"  # mypy skips the rest on other systems.

_PAUSES_S = (0.001, 0.002, 0.005, 0.01, 0.02, 0.05, *[0.1] * 9, *[0.5] * 8)
"""Pauses between the attempts to use a file that is held: a reader needs milliseconds, a virus scanner up to seconds."""
_GENERIC_READ = 0x80000000
_GENERIC_WRITE = 0x40000000
_FILE_APPEND_DATA = 4
_ACCESS = {os.O_RDONLY: _GENERIC_READ, os.O_WRONLY: _GENERIC_WRITE, os.O_RDWR: _GENERIC_READ | _GENERIC_WRITE}
_CREATE_NEW, _CREATE_ALWAYS, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 2, 3, 4
_CREATION = {os.O_CREAT | os.O_EXCL: _CREATE_NEW, os.O_CREAT | os.O_TRUNC: _CREATE_ALWAYS, os.O_CREAT: _OPEN_ALWAYS}
_SHARE_READ_WRITE_DELETE = 7
_FILE_FLAG_BACKUP_SEMANTICS = 0x02000000
_FILE_PERSISTENT_ACLS = 8
_LOCKFILE_FAIL_IMMEDIATELY = 1
_LOCKFILE_EXCLUSIVE_LOCK = 2
_ERROR_INVALID_FUNCTION = 1
_ERROR_LOCK_VIOLATION = 33
_ERROR_NOT_SUPPORTED = 50
_PROCESS_TOKEN = -4
_TOKEN_USER = 1
_TOKEN_OWNER = 4
_OWNER_SECURITY_INFORMATION = 1
_DACL_SECURITY_INFORMATION = 4
_PROTECTED_DACL = 0x80000000
_SE_DACL_PROTECTED = 0x1000
_SE_FILE_OBJECT = 1
_DESCRIPTOR_BYTES = 1 << 17
"""Room for a security descriptor, whose access control list has at most 64 KiB."""
_SDDL_REVISION_1 = 1
_EVERYONE = "S-1-1-0"
_LOCKED_OFFSET = 1 << 62
_MAX_FOLDER_PATH = MAX_PATH - 12
"""Length limit of a folder's path, which must leave room for an 8.3 file name."""
_DEEP_FOLDER_PATH = MAX_PATH - 40
"""Length of a folder's path above which ``dcnr doctor`` warns."""
_seeking = threading.Lock()

_kernel32, _advapi32 = functools.partial(function, "kernel32"), functools.partial(function, "advapi32")
_create_file = _kernel32("CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
_create_folder = _kernel32("CreateDirectoryW", BOOL, LPCWSTR, LPVOID)
_lock_file = _kernel32("LockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
_flush = _kernel32("FlushFileBuffers", BOOL, HANDLE)
_volume = _kernel32("GetVolumeInformationByHandleW", BOOL, HANDLE, LPVOID, DWORD, LPVOID, LPVOID, LPVOID, LPVOID, DWORD)
_free = _kernel32("LocalFree", LPVOID, LPVOID, checked=False)
_token_information = _advapi32("GetTokenInformation", BOOL, HANDLE, DWORD, LPVOID, DWORD, LPVOID)
_file_security = _advapi32("GetFileSecurityW", BOOL, LPCWSTR, DWORD, LPVOID, DWORD, LPVOID)
_owner = _advapi32("GetSecurityDescriptorOwner", BOOL, LPVOID, LPVOID, LPVOID)
_control = _advapi32("GetSecurityDescriptorControl", BOOL, LPVOID, LPVOID, LPVOID)
_dacl = _advapi32("GetSecurityDescriptorDacl", BOOL, LPVOID, LPVOID, LPVOID, LPVOID)
_set_security = _advapi32("SetNamedSecurityInfoW", DWORD, LPCWSTR, DWORD, DWORD, *[LPVOID] * 4, checked=False)
_sid_to_text = _advapi32("ConvertSidToStringSidW", BOOL, LPVOID, LPVOID)
_parse_sddl = _advapi32("ConvertStringSecurityDescriptorToSecurityDescriptorW", BOOL, LPCWSTR, DWORD, LPVOID, LPVOID)


class _SecurityAttributes(ctypes.Structure):
    _fields_ = (("size", DWORD), ("descriptor", LPVOID), ("inherit", BOOL))


def open_descriptor(path: Path | str, flags: int, *, private: bool = True) -> int:
    """Opens a binary file. The C library's ``open`` would neither let others delete the file nor create it with an access control list."""
    access = _ACCESS[flags & (os.O_WRONLY | os.O_RDWR)]
    attributes = byref(_owner_only()) if private else None
    creation = _CREATION.get(flags & (os.O_CREAT | os.O_EXCL | os.O_TRUNC), _OPEN_EXISTING)
    return retrying(lambda name: _open(name, access, attributes, creation, 0, flags & os.O_APPEND), path)


def make_private_folder(folder: Path) -> None:
    """Creates a folder for this user alone. ``mkdir`` with a mode would admit the owner: in an elevated terminal, all administrators."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(FileExistsError):
        _create_folder(str(long_path(folder)), byref(_owner_only(inherited=True)))


def make_private(path: Path, *, thorough: bool = False) -> None:
    """Gives a path the list of a private folder, unless it has a protected one. The system passes it on to all that inherits from it,
    so ``thorough`` changes nothing."""
    name, needed, control = str(long_path(path)), DWORD(), WORD()
    descriptor, entries = ctypes.create_string_buffer(_DESCRIPTOR_BYTES), LPVOID()
    with contextlib.suppress(OSError):
        _file_security(name, _DACL_SECURITY_INFORMATION, descriptor, len(descriptor), byref(needed))
        _control(descriptor, byref(control), byref(DWORD()))
        if not control.value & _SE_DACL_PROTECTED:
            _dacl(_owner_only(inherited=path.is_dir()).descriptor, byref(BOOL()), byref(entries), byref(BOOL()))
            _set_security(
                name, _SE_FILE_OBJECT, _DACL_SECURITY_INFORMATION | _PROTECTED_DACL, None, None, entries, None
            )


@contextlib.contextmanager
def private_by_default() -> Iterator[None]:
    """Does nothing: a new file inherits the list of its folder."""
    yield


def read_at(descriptor: int, size_bytes: int, offset: int) -> bytes:
    with _seeking:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size_bytes)


def retrying[T](operation: Callable[..., T], *paths: Path | str) -> T:
    """Calls ``operation(*paths)``, and repeats it for some seconds while another program may hold one of the files.

    Windows reports a held file, one that is being deleted, a folder in place of a file and missing rights all as ``PermissionError``.
    """
    names = [str(long_path(Path(path), 0)) for path in paths]
    for pause_s in _PAUSES_S:
        try:
            return operation(*names)
        except PermissionError as error:
            if error.filename in names and os.path.isdir(names[-1]):  # Not a held file inside that folder.
                raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), names[-1]) from error
        threading.Event().wait(pause_s)
    return operation(*names)


def lock(descriptor: int, *, wait: bool) -> bool:
    """Takes an exclusive lock. Nobody else can read a locked byte, so one far behind the content stands for the file."""
    flags = _LOCKFILE_EXCLUSIVE_LOCK | (0 if wait else _LOCKFILE_FAIL_IMMEDIATELY)
    overlapped = (ctypes.c_uint64 * 4)(0, 0, _LOCKED_OFFSET, 0)  # Its third field is the offset.
    return _supported(_lock_file, descriptor, flags, 0, 1, 0, overlapped)


def sync_file(descriptor: int) -> bool:
    """Makes the content of a file durable. ``os.fsync`` would not tell a full disk from other failures."""
    return _supported(_flush, descriptor)


def sync_folder(folder: Path) -> bool:
    """Makes the entries of a folder durable. Returns whether its file system supports that."""
    # A flush needs the right to write or to append. The latter means to add a subfolder, which users may do even in a drive's root.
    try:
        return _with_folder(_flush, folder, _FILE_APPEND_DATA)
    except PermissionError:  # Some network file systems refuse it in this way too.
        return False


def long_path(path: Path, room: int = 260) -> Path:
    """Returns ``path``, with the extended-length prefix if ``room`` more characters would exceed ``MAX_PATH``.

    The prefix works without the registry's switch for long paths, and makes ``NUL`` an ordinary name.
    """
    absolute = os.path.abspath(path)
    if absolute.startswith(("\\\\?\\", "\\\\.\\")) or len(absolute) + room < _MAX_FOLDER_PATH:
        return path
    return Path(f"\\\\?\\UNC{absolute[1:]}" if absolute.startswith("\\\\") else f"\\\\?\\{absolute}")


def is_own(path: Path) -> bool:
    """Whether a file is this user's. The files of an elevated process belong to a group, and those on FAT to everyone."""
    descriptor, sid = ctypes.create_string_buffer(256), LPVOID()
    _file_security(str(long_path(path)), _OWNER_SECURITY_INFORMATION, descriptor, len(descriptor), byref(DWORD()))
    _owner(descriptor, byref(sid), byref(BOOL()))
    return not sid or _text(sid) in (_own_sid(_TOKEN_USER), _own_sid(_TOKEN_OWNER), _EVERYONE)


def use_utf8_streams() -> None:
    """Makes redirected standard streams UTF-8. A console takes Unicode anyway, but pipes and files would get the code page and CRLF."""
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
            encoding, newline = ("utf-8-sig", None) if stream is sys.stdin else ("utf-8", "\n")
            stream.reconfigure(encoding=encoding, errors=stream.errors, newline=newline)


def limitations(folder: Path) -> list[str]:
    features, name = DWORD(), ctypes.create_unicode_buffer(MAX_PATH + 1)
    _with_folder(_volume, folder, 0, None, 0, None, None, byref(features), name, len(name))
    lacks = {
        "has no access rights: all users of this machine can read its keys": not features.value & _FILE_PERSISTENT_ACLS,
        "has no journal: a power failure can damage complete files": "FAT" in name.value,
        "holds no file of 4 GB or more": name.value.startswith("FAT"),
        "may refuse some files so deep in it: choose a shorter path": len(os.path.abspath(folder)) > _DEEP_FOLDER_PATH,
    }
    return [f"the file system of {folder} ({name.value}) {what}" for what, applies in lacks.items() if applies]


def _open(name: str, access: int, attributes: object, creation: int, options: int, flags: int = 0) -> int:
    handle = _create_file(name, access, _SHARE_READ_WRITE_DELETE, attributes, creation, options, None)
    if handle == HANDLE(-1).value:
        code = ctypes.get_last_error()
        raise OSError(None, ctypes.FormatError(code), name, code)
    return msvcrt.open_osfhandle(handle, flags | os.O_NOINHERIT)


def _with_folder(call: Callable[..., object], folder: Path, access: int, *arguments: object) -> bool:
    descriptor = _open(str(long_path(folder)), access, None, _OPEN_EXISTING, _FILE_FLAG_BACKUP_SEMANTICS)
    try:
        return _supported(call, descriptor, *arguments)
    finally:
        os.close(descriptor)


def _supported(call: Callable[..., object], descriptor: int, *arguments: object) -> bool:
    """Calls a function of the system with the handle of an open file. Returns False if its file system lacks that function."""
    try:
        call(msvcrt.get_osfhandle(descriptor), *arguments)
    except OSError as error:
        if error.winerror == _ERROR_LOCK_VIOLATION:
            raise BlockingIOError(errno.EAGAIN, error.strerror) from None
        if error.winerror not in (_ERROR_INVALID_FUNCTION, _ERROR_NOT_SUPPORTED):
            raise
        return False
    return True


@functools.cache
def _owner_only(*, inherited: bool = False) -> _SecurityAttributes:
    """Returns the attributes of a new file to which only this user has access: a protected list, which inherits nothing from its folder.
    ``inherited``: it is a folder, whose content gets the same list."""
    descriptor = LPVOID()
    inheritance = "OICI" if inherited else ""
    _parse_sddl(f"D:P(A;{inheritance};FA;;;{_own_sid(_TOKEN_USER)})", _SDDL_REVISION_1, byref(descriptor), None)
    return _SecurityAttributes(ctypes.sizeof(_SecurityAttributes), descriptor, False)


def _own_sid(kind: int) -> str:
    """Returns a security identifier (SID) of this process. One has at most 68 bytes."""
    information = ctypes.create_string_buffer(256)
    _token_information(_PROCESS_TOKEN, kind, information, len(information), byref(DWORD()))
    return _text(LPVOID.from_buffer(information))


def _text(sid: LPVOID) -> str:
    allocated = LPWSTR()
    _sid_to_text(sid, byref(allocated))
    text = str(allocated.value)
    _free(allocated)
    return text
