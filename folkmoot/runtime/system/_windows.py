"""The Win32 calls that the standard library lacks: file locks, durable renames and access lists."""

from __future__ import annotations

import ctypes
import os
import sys
import time
from collections.abc import Callable
from ctypes import byref, c_void_p
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPWSTR
from functools import cache
from typing import Any, TypeVar

if sys.platform != "win32":
    raise ImportError("this module needs Windows")

import _winapi
import msvcrt

T = TypeVar("T")

_ERROR_ACCESS_DENIED, _ERROR_SHARING_VIOLATION, _ERROR_LOCK_VIOLATION = 5, 32, 33
_RETRY_DELAYS_S = (0.001, 0.002, 0.005, *[0.01] * 20, *[0.1] * 18)
_CREATE_NEW, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 3, 4
_FILE_SHARE_READ_WRITE, _FILE_ATTRIBUTE_NORMAL = 3, 0x80
_MOVEFILE_REPLACE_EXISTING, _MOVEFILE_WRITE_THROUGH = 1, 8
_LOCKFILE_FAIL_IMMEDIATELY, _LOCKFILE_EXCLUSIVE_LOCK = 1, 2
_LOCK_OFFSET_HIGH = 1 << 16
"""The high 32 bits of a lock's offset. A Windows lock also blocks reads and writes of its bytes, so
the locked bytes lie 256 TiB into the file, beyond any data.
"""
_TOKEN_QUERY, _TOKEN_USER = 8, 1
_OWNER_INFORMATION, _DACL_INFORMATION = 1, 4
_SID_BUFFER_BYTES = 256


class _Overlapped(ctypes.Structure):
    _fields_ = (
        ("internal", c_void_p * 2),
        ("offset", DWORD),
        ("offset_high", DWORD),
        ("event", HANDLE),
    )


class _SecurityAttributes(ctypes.Structure):
    _fields_ = (("length", DWORD), ("descriptor", c_void_p), ("inherit", BOOL))


_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.CreateFileW.restype = ctypes.c_ssize_t
_security = ctypes.WinDLL("advapi32", use_last_error=True)


def _check(succeeded: object, path: str | None = None) -> None:
    if not succeeded:
        code = ctypes.get_last_error()
        raise OSError(None, ctypes.FormatError(code).rstrip(". "), path, code)


def retrying(action: Callable[[], T]) -> T:
    """Repeat `action` for up to two seconds while a reader or a virus scanner has its file open."""
    for delay_s in _RETRY_DELAYS_S:
        try:
            return action()
        except PermissionError as error:
            if error.winerror not in (_ERROR_ACCESS_DENIED, _ERROR_SHARING_VIOLATION):
                raise
        time.sleep(delay_s)
    return action()


def open_file(path: str, flags: int, *, private: bool) -> int:
    """Like `os.open`, in binary mode. A new `private` file is never accessible to other users."""
    access = 0 if flags & os.O_WRONLY else _winapi.GENERIC_READ
    if flags & (os.O_WRONLY | os.O_RDWR):
        access |= _winapi.GENERIC_WRITE
    disposition, attributes = _OPEN_EXISTING, None
    if flags & os.O_CREAT:
        disposition = _CREATE_NEW if flags & os.O_EXCL else _OPEN_ALWAYS
        if private:
            size = ctypes.sizeof(_SecurityAttributes)
            attributes = byref(_SecurityAttributes(size, _owner_only(inherited=False), False))
    options = _FILE_SHARE_READ_WRITE, attributes, disposition, _FILE_ATTRIBUTE_NORMAL, None
    handle = _kernel.CreateFileW(path, DWORD(access), *options)
    _check(handle != -1, path)
    try:
        return msvcrt.open_osfhandle(handle, flags & os.O_APPEND | os.O_NOINHERIT)
    except OSError:
        _winapi.CloseHandle(handle)
        raise


def replace(old: str, new: str) -> None:
    """Rename a file, and return once the new name is on disk."""
    _check(_kernel.MoveFileExW(old, new, _MOVEFILE_REPLACE_EXISTING | _MOVEFILE_WRITE_THROUGH), old)


def lock(descriptor: int, slot: int = 0, *, shared: bool = False, wait: bool = False) -> bool:
    """Lock the byte of a file that `slot` selects. Each slot is an independent lock.

    If another handle holds a conflicting lock, wait if `wait` is set, and otherwise return False.
    """
    flags = (0 if shared else _LOCKFILE_EXCLUSIVE_LOCK) | (
        0 if wait else _LOCKFILE_FAIL_IMMEDIATELY
    )
    locked = _kernel.LockFileEx(_handle(descriptor), flags, 0, 1, 0, _position(slot))
    _check(locked or ctypes.get_last_error() == _ERROR_LOCK_VIOLATION)
    return bool(locked)


def unlock(descriptor: int, slot: int = 0) -> None:
    """Release a lock, if this handle holds it. Merely closing the file may release it late."""
    _kernel.UnlockFileEx(_handle(descriptor), 0, 1, 0, _position(slot))


def _handle(descriptor: int) -> HANDLE:
    return HANDLE(msvcrt.get_osfhandle(descriptor))


def _position(slot: int) -> Any:
    return byref(_Overlapped(offset=slot, offset_high=_LOCK_OFFSET_HIGH))


def is_pipe_empty(descriptor: int) -> bool:
    """Whether this is an open pipe on which a read would block."""
    try:
        return not _winapi.PeekNamedPipe(msvcrt.get_osfhandle(descriptor))[0]
    except OSError:
        return False


@cache
def user_sid() -> str:
    """Return the security identifier of this process's user."""
    token, user = HANDLE(), ctypes.create_string_buffer(_SID_BUFFER_BYTES)
    process = HANDLE(_winapi.GetCurrentProcess())
    _check(_security.OpenProcessToken(process, _TOKEN_QUERY, byref(token)))
    try:
        _check(_security.GetTokenInformation(token, _TOKEN_USER, user, len(user), byref(DWORD())))
    finally:
        _kernel.CloseHandle(token)
    return _sid_text(c_void_p.from_buffer(user))


def owner_sid(path: str) -> str | None:
    """Return the security identifier of a file's owner, if it has one."""
    found, sid = ctypes.create_string_buffer(_SID_BUFFER_BYTES), c_void_p()
    size = byref(DWORD())
    _check(_security.GetFileSecurityW(path, _OWNER_INFORMATION, found, len(found), size), path)
    _check(_security.GetSecurityDescriptorOwner(found, byref(sid), byref(BOOL())), path)
    return _sid_text(sid) if sid.value else None


def make_private(directory: str) -> None:
    """Give only this user access to a directory, and to what is created in it from now on."""
    access = _owner_only(inherited=True)
    _check(_security.SetFileSecurityW(directory, _DACL_INFORMATION, access), directory)


def copy_access_list(old: str, new: str) -> None:
    """Give one file the access list of another."""
    found = ctypes.create_string_buffer(1 << 17)  # a list has at most 64 KiB
    size = byref(DWORD())
    _check(_security.GetFileSecurityW(old, _DACL_INFORMATION, found, len(found), size), old)
    _check(_security.SetFileSecurityW(new, _DACL_INFORMATION, found), new)


@cache
def _owner_only(*, inherited: bool) -> c_void_p:
    """Return a security descriptor that gives only this user access, whatever the parent allows.

    With `inherited`, a directory passes it on to new children. It is cached, and never freed.
    """
    text, found = f"D:P(A;{'OICI' if inherited else ''};FA;;;{user_sid()})", c_void_p()
    convert = _security.ConvertStringSecurityDescriptorToSecurityDescriptorW
    _check(convert(text, 1, byref(found), None))
    return found


def _sid_text(sid: c_void_p) -> str:
    text = LPWSTR()
    _check(_security.ConvertSidToStringSidW(sid, byref(text)))
    try:
        return str(text.value)
    finally:
        _kernel.LocalFree(text)
