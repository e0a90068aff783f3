"""The node: its rules (`protocol`), what carries them out (`runtime`), its workers (`agents`), its door (`api`)."""

import zenmesh._renamed  # noqa: F401  imports of earlier releases keep working
