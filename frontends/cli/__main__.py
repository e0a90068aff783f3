"""`python -m frontends.cli`: the same as the console script."""

import sys

from frontends.cli.start import main

sys.exit(main())
