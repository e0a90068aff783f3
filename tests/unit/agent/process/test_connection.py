"""A worker's input from its node."""

import os
import select
import sys

from zenmesh.agent.process.connection import _CooperativeInput


def test_an_empty_pipe_that_a_library_has_made_non_blocking_is_not_the_end_of_the_input():
    reader, writer = os.pipe()
    os.set_blocking(reader, False)

    def write_when_waiting(frame, event, function):
        if event == "c_call" and function is select.select:
            os.write(writer, b"task")

    with _CooperativeInput(reader) as pipe, open(writer, "wb"):
        sys.setprofile(write_when_waiting)
        try:
            size = pipe.readinto(buffer := bytearray(4))
        finally:
            sys.setprofile(None)
    assert (size, buffer) == (4, b"task")
