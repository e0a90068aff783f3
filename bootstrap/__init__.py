"""Assembles and starts a node: home, keys, configuration, the composition root, the command line."""

import zenmesh._renamed  # noqa: F401  imports of earlier releases keep working
