"""A former function of the core, kept only for the compatibility aliases in `zenmesh._renamed`."""

from typing import Any

from lending.protocol.application import lending_application
from lending.protocol.effects.archive_io import TaskArchive
from mesh.protocol.node.assembly import assemble_node
from mesh.protocol.node.node import Node


def assemble(*, archive: TaskArchive | None = None, **arguments: Any) -> Node:
    """Build a node that lends and borrows."""
    return assemble_node(application=lending_application(archive), **arguments)
