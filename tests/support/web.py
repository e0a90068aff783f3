"""A real `zenmesh web` and a real browser, for tests and benchmarks."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from chaos.live.swarm import Swarm
from tests.support.processes import QUICK

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

# These flags keep Chromium from contacting the internet.
FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]
# The address bar's pop-ups are web pages, which take 2 s of CPU for each window. This list replaces Playwright's own.
DISABLED = (
    "WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,InitialWebUI,WebUIReloadButton,"
    "PreloadTopChromeWebUI,SpareRendererForSitePerProcess,MediaRouter,DialMediaRouteProvider,GlobalMediaControls,"
    "Translate,OptimizationHints,NetworkTimeServiceQuerying,PreconnectToSearch,AimEnabled,LensOverlay,HttpsUpgrades,"
    "HttpsFirstBalancedModeAutoEnable,PaintHolding,DestroyProfileOnBrowserClose"
)
FLAGS.append(f"--disable-features={DISABLED}")


@dataclass(frozen=True)
class Site:
    link: str
    page: str
    api: str
    port: int


@contextmanager
def site(home: Path, *arguments: str) -> Iterator[Site]:
    """Run `zenmesh web` for `home` on loopback, and yield its URLs."""
    with Swarm(home.name, home, launch=QUICK).web(*arguments) as link:
        url = urlsplit(link)
        yield Site(link, f"http://{url.netloc}", f"https://{url.netloc}", url.port or 0)


@contextmanager
def chromium() -> Iterator[Browser]:
    """The system's Chromium, headless and with an empty profile."""
    from playwright.sync_api import sync_playwright

    with (
        sync_playwright() as driver,
        driver.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS) as browser,
    ):
        yield browser


@contextmanager
def faults_of(page: Page, url: str) -> Iterator[list[object]]:
    """Collect script errors, console messages such as CSP violations, and requests to other sites than `url`."""
    faults: list[object] = []
    watchers = {
        "pageerror": lambda error: faults.append(error),
        "console": lambda line: "Failed to load resource" in line.text or faults.append(line.text),
        "request": lambda request: request.url.startswith(f"{url}/") or faults.append(request.url),
    }
    for event, watcher in watchers.items():
        page.on(event, watcher)
    yield faults
    for event, watcher in watchers.items():
        page.remove_listener(event, watcher)
