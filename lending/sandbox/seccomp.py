"""The seccomp filter for a closed sandbox, in the format of bubblewrap's --seccomp. It blocks these system calls:

- Keyrings, because no namespace hides the keys of the lender's session, such as Kerberos tickets.
- Preallocation, because one call could fill the node's disk between two measurements. The C library falls back to
  ordinary writes.
- Exchanging the blocks of two files, because this changes their contents without updating the ctime, which is used to
  detect modifications in a cached tree.
- io_uring, because it can preallocate, and its operations bypass this filter.
- Sockets, except in the address families that programs need and that a network namespace isolates. For example, a
  namespace does not isolate AF_VSOCK, which connects a virtual machine to its host.

A blocked call fails with the same error as on a system without that feature. On unsupported CPU architectures,
nothing is filtered.
"""

from __future__ import annotations

import errno
import platform
import re
import struct
from functools import cache

_I386 = 0x40000003
_CALLS = {  # by AUDIT_ARCH: the numbers of socket, socketpair, ioctl, fallocate, add_key, request_key and keyctl
    0xC000003E: (41, 53, 16, 285, 248, 249, 250),  # x86-64
    _I386: (359, 360, 54, 324, 286, 287, 288),
    0xC00000B7: (198, 199, 29, 47, 217, 218, 219),  # arm64
    0x40000028: (281, 288, 54, 352, 309, 310, 311),  # arm
}
_FAMILIES = (1, 2, 10, 16)  # AF_UNIX, AF_INET, AF_INET6 and AF_NETLINK
_SOCKETCALL = 102  # i386's legacy multiplexer for socket calls; a filter cannot read its address family argument
_MAKING_SOCKETS = (1, 8)  # its SYS_SOCKET and SYS_SOCKETPAIR
_IO_URING_SETUP = 425
_X32 = 0x40000000  # x32 ABI system call numbers start here
_PREALLOCATING = (0x5828, 0x582A, 0x5839)  # FS_IOC_RESVSP, RESVSP64 and ZERO_RANGE, without size and direction
_EXCHANGING = (0x660F, 0x586D, 0xF509)  # EXT4_IOC_MOVE_EXT, XFS_IOC_SWAPEXT and F2FS_IOC_MOVE_RANGE, likewise

_LOAD, _AND, _IF_EQUAL, _IF_AT_LEAST, _RETURN = 0x20, 0x54, 0x15, 0x35, 0x06  # classic BPF
_NUMBER, _ARCH, _FIRST_ARGUMENT, _SECOND_ARGUMENT = 0, 4, 16, 24  # offsets in seccomp_data
_ALLOW, _ERRNO = 0x7FFF0000, 0x00050000
_STEP = struct.Struct("=HBBI")


def has_filter() -> bool:
    """Return True if the filter supports this machine's CPU architecture."""
    return re.fullmatch(r"x86_64|i.86|aarch64|armv\d+l", platform.machine()) is not None


@cache
def closed_filter() -> bytes:
    """Return the compiled filter."""
    program, allow = _step(_LOAD, _ARCH), _step(_RETURN, _ALLOW)
    refused = _refuse(errno.EOPNOTSUPP, *_PREALLOCATING, *_EXCHANGING)
    requests = _step(_LOAD, _SECOND_ARGUMENT), _step(_AND, 0xFFFF), refused, allow
    first, unsupported = _step(_LOAD, _FIRST_ARGUMENT), _step(_RETURN, _ERRNO | errno.EAFNOSUPPORT)
    families = first, *(_when(family, allow) for family in _FAMILIES), unsupported
    socketcall = _when(_SOCKETCALL, first, _refuse(errno.ENOSYS, *_MAKING_SOCKETS), allow)
    for arch, (socket, socketpair, ioctl, fallocate, *keyrings) in _CALLS.items():
        program += _when(
            arch,
            _step(_LOAD, _NUMBER),
            _when(_X32, _step(_RETURN, _ERRNO | errno.ENOSYS), test=_IF_AT_LEAST),
            _refuse(errno.ENOSYS, _IO_URING_SETUP, *keyrings),
            _refuse(errno.EOPNOTSUPP, fallocate),
            _when(ioctl, *requests),
            _when(socket, *families),
            _when(socketpair, *families),
            socketcall if arch == _I386 else b"",
            allow,
        )
    return program + allow


def _step(code: int, value: int) -> bytes:
    return _STEP.pack(code, 0, 0, value)


def _when(value: int, *steps: bytes, test: int = _IF_EQUAL) -> bytes:
    """Return BPF instructions for a conditional block: `steps` run only if the accumulator matches `value`.

    `test` is the opcode of the comparison, which is equality by default.
    """
    body = b"".join(steps)
    return _STEP.pack(test, 0, len(body) // _STEP.size, value) + body


def _refuse(error: int, *values: int) -> bytes:
    return b"".join(_when(value, _step(_RETURN, _ERRNO | error)) for value in values)
