"""MkDocs hooks that build the site from pages that are written for GitHub. See tools/mkdocs.yml.

They derive the navigation from the index, add the files outside docs/ that pages link to, and translate the Markdown that
Python-Markdown reads differently. A broken link or anchor in the resulting HTML fails the build.
"""

import html
import os
import re
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File

sys.path.insert(0, str(Path(__file__).resolve().parent))
import check_pages  # noqa: E402
from check_pages import docs  # noqa: E402

INDEX = docs.DOCS / "README.md"
LOGO = docs.REPO / "base/status/page/icon.svg"
_LIST_ITEM = re.compile(r"(?:[-*]|\d+\.) +")
_CALLOUT = re.compile(r"^( *)> \*\*(Warning|Note):\*\* (.*\n(?:\1>.*\n)*)", re.M)

page_anchors = set()  # of the page that is being rendered


def site_path(path):
    """Returns the place of a file in the site."""
    if path.is_relative_to(docs.DOCS):
        return path.relative_to(docs.DOCS).as_posix()
    return "repository/" + path.relative_to(docs.REPO).as_posix()


def with_subpages(page):
    """Returns the navigation entry of a page. The README of a directory in docs/ is a section with the pages next to it."""
    if page.name != "README.md" or not page.is_relative_to(docs.DOCS):
        return site_path(page)
    title = docs.read(page).partition("\n")[0].lstrip("# ")
    return {title: [site_path(p) for p in (page, *sorted(set(page.parent.glob("*.md")) - {page}))]}


def navigation():
    """Returns a section for each heading of the index, with the pages that are linked below it."""
    lines = docs.prose(INDEX).split("\n")
    sections, seen = {}, {INDEX}
    for line, _, target, _ in check_pages.links(INDEX):
        headings = [text[3:] for text in lines[:line] if text.startswith("## ")]
        if headings and target.suffix == ".md" and target not in seen:
            seen.add(target)
            sections.setdefault(headings[-1], []).append(with_subpages(target))
    return [site_path(INDEX), *({title: pages} for title, pages in sections.items())]


def indent_lists(markdown):
    """Indents the contents of list items by four spaces per level, and separates the blocks in them with empty lines."""
    result, columns, fence = [], [], None  # columns: where the text of each open list item starts
    has_blocks = False  # whether an empty line has occurred since the last list marker
    for line in markdown.split("\n"):
        text = line.lstrip(" ")
        indent = len(line) - len(text)
        if not text:
            has_blocks = True
            result.append("")
            continue
        while not fence and columns and indent < columns[-1]:
            columns.pop()
        item = not fence and _LIST_ITEM.match(text)
        if item and has_blocks:
            result.append("")
        result.append("    " * len(columns) + line[columns[-1] if columns else 0 :])
        if item:
            columns.append(indent + item.end())
            has_blocks = False
        elif fence:
            fence = None if text == fence else fence
        elif text.startswith("```"):
            fence = re.match("`+", text)[0]
    return "\n".join(result)


def admonition(callout):
    indent, kind, text = callout.groups()
    lines = re.sub(r"(?m)^ *> ?", "", text).splitlines()
    return f"{indent}!!! {kind.lower()}\n" + "".join(f"{indent}    {line}\n" for line in lines)


def unescape_pipes(row):
    """GitHub requires a backslash before a pipe in a table's code span, but Python-Markdown would display it."""
    return re.sub(r"`[^`]*`", lambda span: span[0].replace("\\|", "|"), row[0])


def broken_links(site):
    """Yields each link or resource of the HTML pages that leads nowhere."""
    texts = {page: page.read_text(encoding="utf-8") for page in site.rglob("*.html") if page.name != "404.html"}
    anchors = {page: set(re.findall(r' id="([^"]*)"', text)) for page, text in texts.items()}
    for page, text in texts.items():
        for link in set(re.findall(r'<\w[^<>]* (?:href|src)="([^"]*)"', text)):
            url = urlsplit(html.unescape(link))
            if url.scheme:
                continue
            target = Path(os.path.normpath(page.parent / unquote(url.path))) if url.path else page
            if not target.exists() or (url.fragment and unquote(url.fragment) not in anchors.get(target, ())):
                yield f"{page.relative_to(site)}: broken link {link}"


def version():
    return re.search(r"project\(keyway VERSION (\S+)", docs.read(docs.REPO / "CMakeLists.txt"))[1]


def outside_file(source, path, config):
    """Returns a file from outside docs/ that appears at `path` in the site."""
    file = File(path, config["docs_dir"], config["site_dir"], config["use_directory_urls"])
    file.abs_src_path = str(source)
    return file


def on_config(config):
    config["site_name"] += " " + version()
    config["nav"] = navigation()
    config["mdx_configs"]["toc"]["slugify"] = lambda heading, _: check_pages.add_anchor(page_anchors, heading)
    return config


def on_files(files, config):
    files.append(outside_file(LOGO, config["theme"]["logo"], config))
    pending, added = sorted(docs.DOCS.rglob("*.md")), set()
    while pending:
        for _, _, target, _ in check_pages.links(pending.pop()):
            if target.is_file() and not target.is_relative_to(docs.DOCS) and target not in added:
                added.add(target)
                files.append(outside_file(target, site_path(target), config))
                if target.suffix == ".md":
                    pending.append(target)
    return files


def on_page_markdown(markdown, page, **_):
    page_anchors.clear()
    page.title = markdown.partition("\n")[0].lstrip("# ").replace("`", "")
    source = Path(page.file.abs_src_path).resolve()
    moved = {}
    for _, link, target, anchor in check_pages.links(source):
        moved[link] = os.path.relpath(site_path(target), os.path.dirname(site_path(source)) or ".") + (anchor and "#" + anchor)
    markdown = re.sub(r'(?:(?<=\]\()|(?<=src="))[^)"\s]+', lambda link: moved.get(link[0], link[0]), markdown)
    markdown = re.sub(r"(?m)^ *\|.*", unescape_pipes, markdown)
    # Python-Markdown has no backslash escape for "<". The first alternative skips code.
    markdown = re.sub(r"(?s)(`+).*?\1|\\<", lambda found: found[0] if found[1] else "&lt;", markdown)
    return _CALLOUT.sub(admonition, indent_lists(markdown) + "\n")


def on_post_build(config):
    if found := sorted(broken_links(Path(config["site_dir"]))):
        raise PluginError("\n".join(found))
