"""MkDocs hooks. The site mirrors the repository's paths, so the same relative links work in both.

The site contains the README and every file that is reachable from it through links. MkDocs reports broken links.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[1]
INDEX = "docs/README.md"
LINK = re.compile(r"(?<=\]\()(?!\w+:|/)[^)#\s]+")


def targets(page: str, text: str) -> list[str]:
    """Return the repository paths that a page's text links to."""
    return [posixpath.normpath(posixpath.join(posixpath.dirname(page), link)) for link in LINK.findall(text)]


def listing(folder: Path) -> str:
    """Return a page that lists a folder's files."""
    names = sorted(path.name for path in folder.iterdir() if path.is_file())
    return f"# {folder.relative_to(ROOT)}\n\n" + "".join(f"- [`{name}`]({folder.name}/{name})\n" for name in names)


def anchor(heading: str, separator: str) -> str:
    """Return a heading's anchor, as GitHub generates it."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", separator)


def navigation(text: str, level: int) -> list[object]:
    """Return the pages that a part of the index links to, followed by a submenu for each heading of this level."""
    own, *sections = text.split(f"\n{'#' * level} ")
    pages = dict.fromkeys(name for name in targets(INDEX, own) if name.endswith(".md"))
    return [*pages, *({section.partition("\n")[0]: navigation(section, level + 1)} for section in sections)]


def on_config(config: MkDocsConfig) -> None:
    """Use GitHub's anchors, and build the navigation from the headings of the manual's index."""
    config.mdx_configs["toc"] = {"slugify": anchor}
    index = (ROOT / INDEX).read_text(encoding="utf-8")
    config.nav = [{"Home": "README.md"}, {"Index": INDEX}, *navigation(index[index.index("\n## ") :], 2)]


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Keep the theme's files, and add the repository's by following links. A folder becomes the page FOLDER.md."""
    found = {file.src_uri: file for file in files if file.src_dir != config.docs_dir}
    wanted = ["README.md"]
    while wanted:
        path = ROOT / (name := wanted.pop())
        if name in found or name.startswith("..") or not path.exists():
            continue
        if path.is_dir():
            found[name] = File.generated(config, f"{name}.md", content=listing(path))
        else:
            found[name] = File.generated(config, name, abs_src_path=str(path))
        if found[name].is_documentation_page():
            wanted += targets(name, found[name].content_string)
    return Files(found.values())


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Rewrite links to folders so that they point to the generated listing pages."""
    here = (ROOT / page.file.src_uri).parent
    return LINK.sub(lambda link: f"{link[0].rstrip('/')}.md" if (here / link[0]).is_dir() else link[0], markdown)


def on_page_content(html: str, **_: object) -> str:
    """Unescape each "|" in a table, as GitHub does. MkDocs leaves the backslash in code."""
    return re.sub(r"<td.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def on_post_build(config: MkDocsConfig) -> None:
    """Let the search take any text."""
    with Path(config.site_dir, "search/worker.js").open("ab") as worker:
        worker.write(Path(__file__).with_name("site_search.js").read_bytes())
