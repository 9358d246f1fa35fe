"""MkDocs hooks that make the site self-contained.

The pages in docs/ are written to be read in a checkout, so they link to files outside that folder. Those files become
pages below `repository/`. A link to a missing file is left as it is, and MkDocs then fails the build.
"""

import json
import os
import re
from pathlib import Path

from local_cluster import start_cluster
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

SITE_DIR = Path(__file__).resolve().parent
ROOT = SITE_DIR.parents[1]
DOCS_DIR = ROOT / "docs"
# The path of a relative Markdown link, without its anchor.
LINK_PATH = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")
VENDORED_FILES = [
    "@mermaid-js/tiny/LICENSE",
    "@mermaid-js/tiny/THIRD_PARTY_NOTICES",
    "@mermaid-js/tiny/dist/mermaid.tiny.js",
    "iframe-worker/LICENSE",
    "iframe-worker/shim/index.js",
    "swagger-ui-dist/LICENSE",
    "swagger-ui-dist/NOTICE",
    "swagger-ui-dist/swagger-ui-bundle.js",
    "swagger-ui-dist/swagger-ui-bundle.js.LICENSE.txt",
    "swagger-ui-dist/swagger-ui.css",
]


def site_path(path: Path) -> str:
    """Returns the path under which MkDocs knows a file or a folder of the repository."""
    if path.is_relative_to(DOCS_DIR):
        page = path / "README.md" if path.is_dir() else path
        return str(page.relative_to(DOCS_DIR))
    # Web hosts often hide names that start with a dot.
    name = f"repository/{path.relative_to(ROOT)}".replace("/.", "/_")
    return name if path.suffix == ".md" else f"{name}.md"


def describe_source(path: Path) -> str:
    """Returns a Markdown page that lists a folder's files, or shows a text file and offers it for download."""
    title = f"# `{path.relative_to(ROOT)}`\n\n"
    if path.is_dir():
        return title + "".join(f"- `{name}`\n" for name in sorted(os.listdir(path)))
    download = f'<a href="{Path(site_path(path)).stem}" download>Download this file</a>'
    return f"{title}{download}\n\n``````{path.suffix.lstrip('.')}\n{path.read_text()}\n``````\n"


def rewrite_links(path: Path, files: Files, config: MkDocsConfig) -> str:
    """Returns a Markdown file's text with the site's links, and adds the files that those lead to."""

    def rewrite(link: re.Match[str]) -> str:
        target = (path.parent / link[0]).resolve()
        if not target.exists():
            return link[0]
        if not target.is_relative_to(DOCS_DIR) and site_path(target) not in files.src_uris:
            add_repository_page(target, files, config)
        return os.path.relpath(site_path(target), Path(site_path(path)).parent)

    return LINK_PATH.sub(rewrite, path.read_text())


def add_repository_page(path: Path, files: Files, config: MkDocsConfig) -> None:
    # The page is added before its links are followed, because they may lead back to it.
    page = File.generated(config, site_path(path), content="")
    files.append(page)
    if path.suffix == ".md":
        page.content_string = rewrite_links(path, files, config)
        return
    page.content_string = describe_source(path)
    if path.is_file():
        files.append(File.generated(config, page.src_uri.removesuffix(".md"), abs_src_path=str(path)))


def on_files(files: Files, config: MkDocsConfig) -> None:
    for page in files.documentation_pages():
        page.content_string = rewrite_links(DOCS_DIR / page.src_uri, files, config)
    for name in VENDORED_FILES:
        files.append(File.generated(config, f"vendor/{name}", abs_src_path=str(SITE_DIR / "node_modules" / name)))

    with start_cluster() as cluster:
        document = json.dumps(cluster.call("GET", "/v1/openapi.json"))
    files.append(File.generated(config, "api/openapi.json", content=document))
    # A page that is opened from a disk may load scripts, but cannot fetch JSON.
    files.append(File.generated(config, "api/openapi.js", content=f"const openApiDocument = {document};"))
    files.append(File.generated(config, "api/index.html", abs_src_path=str(SITE_DIR / "api.html")))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Makes the search prefer recipes and guides, and leave out source files."""
    is_in_navigation = page.previous_page or page.next_page
    if not is_in_navigation:
        page.meta["search"] = {"exclude": True}
    elif page.file.src_uri.startswith("recipes/"):
        page.meta["search"] = {"boost": 2}
    elif page.file.src_uri.startswith(("reference", "repository/", "design/")):
        page.meta["search"] = {"boost": 0.2}
    return markdown


def on_page_content(html: str, **_: object) -> str:
    """Removes the backslash that GitHub requires before a `|` in a table, and that MkDocs would show in code."""
    return re.sub(r"<td.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)
