"""The filter of the closed sandbox, run by a small interpreter of classic BPF. No test makes a system call."""

from __future__ import annotations

import errno
import struct

import pytest

from lending.sandbox.seccomp import closed_filter

I386 = 0x40000003
CALLS = {  # from the kernel's tables: AUDIT_ARCH, socket, socketpair, connect, ioctl
    "x86-64": (0xC000003E, 41, 53, 42, 16),
    "i386": (I386, 359, 360, 362, 54),
    "arm64": (0xC00000B7, 198, 199, 203, 29),
    "arm": (0x40000028, 281, 288, 283, 54),
}
UNIX, INET, INET6, NETLINK, VSOCK = 1, 2, 10, 16, 40


def error_of(arch: int, number: int, first: int = 0, second: int = 0) -> int:
    """Return the errno that the filter gives a call, or 0 if it allows the call."""
    data = struct.pack("<IIQQQ", number, arch, 0, first, second)
    steps = list(struct.iter_unpack("=HBBI", closed_filter()))
    word = place = 0
    while True:
        code, if_true, if_false, value = steps[place]
        place += 1
        if code == 0x06:
            assert value == 0x7FFF0000 or value >> 16 == 5
            return value & 0xFFFF
        if code == 0x20:
            (word,) = struct.unpack_from("<I", data, value)
        elif code == 0x54:
            word &= value
        else:
            place += if_true if {0x15: word == value, 0x35: word >= value}[code] else if_false


@pytest.mark.parametrize("processor", CALLS)
def test_only_the_families_that_a_network_namespace_confines_are_allowed(processor):
    arch, socket, socketpair, connect, _ = CALLS[processor]
    for call in (socket, socketpair):
        assert [family for family in range(256) if not error_of(arch, call, family)] == [UNIX, INET, INET6, NETLINK]
        assert error_of(arch, call, VSOCK) == error_of(arch, call, INET << 32 | VSOCK) == errno.EAFNOSUPPORT
    assert error_of(arch, connect, VSOCK) == 0, "there it is a file descriptor"


def test_alternative_socket_syscalls_on_x86_are_blocked():
    socketcall, x32_socket = 102, 0x40000000 | 41
    assert [call for call in range(1, 21) if error_of(I386, socketcall, call)] == [1, 8]
    assert error_of(CALLS["x86-64"][0], x32_socket, VSOCK) == errno.ENOSYS
    assert error_of(CALLS["x86-64"][0], socketcall, 1) == 0, "there it is getuid"


@pytest.mark.parametrize("processor", CALLS)
def test_ioctl_request_is_not_mistaken_for_a_syscall_number(processor):
    arch, socket, _, _, ioctl = CALLS[processor]
    assert error_of(arch, ioctl, VSOCK, socket) == 0
    assert error_of(arch, ioctl, 3, 0x40305828) == errno.EOPNOTSUPP


@pytest.mark.parametrize("request_", [0xC028660F, 0xC0C0586D, 0xC020F509], ids=["ext4", "xfs", "f2fs"])
def test_cloning_blocks_between_files_is_blocked(request_):
    assert {error_of(arch, ioctl, 3, request_) for arch, *_, ioctl in CALLS.values()} == {errno.EOPNOTSUPP}
