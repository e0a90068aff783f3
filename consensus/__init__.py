"""The federation's chain: who belongs, who may sign, what was decided. Pure: values in, values out."""

import zenmesh._renamed  # noqa: F401  imports of earlier releases keep working
