"""The entry point for `python -m frontends.cli`, which is equivalent to the `zenmesh` command."""

import sys

from frontends.cli.start import main

sys.exit(main())
