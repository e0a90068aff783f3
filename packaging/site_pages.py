"""Hooks for MkDocs. The site has the paths of the repository, so the same links work in both.

It holds the README and all that links lead to from there. MkDocs itself reports a link without a target.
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
    """Return the paths in the repository that the links in a page's text lead to."""
    return [posixpath.normpath(posixpath.join(posixpath.dirname(page), link)) for link in LINK.findall(text)]


def listing(folder: Path) -> str:
    """Return a page that lists a folder's files."""
    names = sorted(path.name for path in folder.iterdir() if path.is_file())
    return f"# {folder.relative_to(ROOT)}\n\n" + "".join(f"- [`{name}`]({folder.name}/{name})\n" for name in names)


def anchor(heading: str, separator: str) -> str:
    """Return a heading's anchor, as GitHub makes it."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", separator)


def on_config(config: MkDocsConfig) -> None:
    """Choose the anchors, and take the navigation from the sections of the manual's index."""
    config.mdx_configs["toc"] = {"slugify": anchor}
    config.nav = [{"Home": "README.md"}, {"Index": INDEX}]
    for section in (ROOT / INDEX).read_text(encoding="utf-8").split("\n## ")[1:]:
        pages = [name for name in targets(INDEX, section) if name.endswith(".md")]
        config.nav.append({section.partition("\n")[0]: list(dict.fromkeys(pages))})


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
    """Lead each link to a folder to that folder's page."""
    here = (ROOT / page.file.src_uri).parent
    return LINK.sub(lambda link: f"{link[0].rstrip('/')}.md" if (here / link[0]).is_dir() else link[0], markdown)


def on_page_content(html: str, **_: object) -> str:
    """Unescape each "|" in a table, as GitHub does. MkDocs leaves the backslash in code."""
    return re.sub(r"<td.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def on_post_build(config: MkDocsConfig) -> None:
    """Let the search take any text."""
    with Path(config.site_dir, "search/worker.js").open("ab") as worker:
        worker.write(Path(__file__).with_name("site_search.js").read_bytes())
