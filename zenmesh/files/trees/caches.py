"""Recognize the caches and reports that tools write on every run, based on their file names."""

from __future__ import annotations

import os
import re
from fnmatch import translate


def matching(patterns: str) -> re.Pattern[bytes]:
    """Compile space-separated glob patterns into one regular expression that matches any of them."""
    return re.compile("|".join(map(translate, patterns.split())).encode())


_CACHE = matching(
    "__pycache__ .*_cache .*-cache .cache .*lintcache .hypothesis .tox .nox .gradle .turbo .vite .vite-temp .vitest"
    " *.tsbuildinfo"
    " *.dist-info *.egg-info .lock .package-lock.json .yarn-integrity .yarn-state.yml .modules.yaml .pnpm-*-state*"
)
_REPORT = matching(  # not applied within package directories, where `coverage` is a package
    ".coverage .coverage.* coverage coverage.xml coverage.out htmlcov .nyc_output lcov.info junit.xml test-results"
    " playwright-report"
)


def is_cache(path: bytes) -> bool:
    """Return True if `path` is named like a tool's cache, or is inside one."""
    return any(map(_CACHE.match, path.split(b"/")))


def is_disposable(path: bytes) -> bool:
    """Return True if `path` is named like a tool's cache or report, or is inside a cache."""
    return is_cache(path) or bool(_REPORT.match(os.path.basename(path)))
