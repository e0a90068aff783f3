"""`python -m tests.support.downloads` fills the cache with the programs that take longest to install.

A test installs what it lacks, so this is never needed. CI runs it beside other tests.
"""

from __future__ import annotations

import os
import shutil

from tests.support import claude_flow, container_images, npm, pypi, registry, small_model

if __name__ == "__main__":
    npm.coding_agents()
    for program in claude_flow.PROGRAMS:
        claude_flow.install(program)
    pypi.uv()
    pypi.build_backends()
    pypi.ray()
    pypi.pre_commit()
    pypi.litellm()
    pypi.frameworks()
    pypi.agent_framework()
    pypi.tracing()
    registry.tools()
    if os.geteuid() == 0 and shutil.which("debootstrap"):
        container_images.base_archive()
    small_model.weights()
