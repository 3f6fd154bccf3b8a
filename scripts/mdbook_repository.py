#!/usr/bin/env python3
"""mdBook preprocessor that makes the manual's links into the repository work on the site.

The pages are written to be read in the repository, so they link to files outside docs/ and to folders. Each such target
becomes a page at the end of the book. A missing target fails the build, as does a page that SUMMARY.md lacks.
"""

import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# Code, which is left alone, or the path of a relative link.
LINK = re.compile(r"^ *```.*?^ *```|`[^`\n]*`|(?<=\]\()(?P<path>[^)#:\s]+)(?=[)#])", re.MULTILINE | re.DOTALL)
IMAGE_SUFFIXES = {".png", ".svg"}


def chapters(items: list[Any]) -> Iterator[dict[str, Any]]:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def content(path: Path, title: str) -> str:
    """Returns a file or folder as Markdown."""
    if path.is_dir():
        files = sorted(entry.name for entry in path.iterdir() if entry.is_file())
        return f"# {title}\n\n" + "".join(f"- [{name}]({name})\n" for name in files)
    text = path.read_text(encoding="utf-8")
    return text if path.suffix == ".md" else f"# {title}\n\n```{path.suffix[1:]}\n{text}\n```\n"


class Book:
    def __init__(self, root: Path, source: Path, items: list[Any]) -> None:
        self.root, self.source, self.items = root, source, items
        # Each page's file in the repository, and its chapter.
        self.pages = {source / chapter["path"]: chapter for chapter in chapters(items) if chapter["path"]}
        self.errors = [
            f"{path.relative_to(root)} is not in SUMMARY.md"
            for path in sorted(source.rglob("*.md"))
            if path not in self.pages and path.name != "SUMMARY.md"
        ]
        self.pending = list(self.pages)
        items.append({"PartTitle": "Files in the repository"})

    def add_page(self, path: Path) -> None:
        name = str(path.relative_to(self.root))
        # Without dots, because mdBook replaces the suffix and web servers hide folders such as .ci.
        page = "repository/" + re.sub(r"\.md$", "", name).replace(".", "_") + ".md"
        chapter = {"name": name, "content": content(path, name), "path": page, "sub_items": [], "parent_names": []}
        self.items.append({"Chapter": chapter})
        self.pages[path] = chapter
        self.pending.append(path)

    def resolve(self, page: Path, link: str) -> str:
        """Returns what a link on `page` is on the site."""
        target = ((page if page.is_dir() else page.parent) / link).resolve()
        if not target.exists() or not target.is_relative_to(self.root):
            self.errors.append(f"{page.relative_to(self.root)} links to {link}, which is not in the repository")
            return link
        if target.suffix in IMAGE_SUFFIXES:
            on_site = target
        else:
            if target not in self.pages:
                self.add_page(target)
            on_site = self.source / self.pages[target]["path"]
        return os.path.relpath(on_site, (self.source / self.pages[page]["path"]).parent)

    def rewrite_links(self, page: Path) -> None:
        chapter = self.pages[page]
        chapter["content"] = LINK.sub(
            lambda found: self.resolve(page, found["path"]) if found["path"] else found[0], chapter["content"]
        )


def main() -> None:
    if sys.argv[1:2] == ["supports"]:
        return
    context, data = json.load(sys.stdin)
    root = Path(context["root"]).resolve()
    book = Book(root, root / context["config"]["book"]["src"], data["items"])
    while book.pending:
        book.rewrite_links(book.pending.pop(0))
    if book.errors:
        sys.exit("\n".join(book.errors))
    json.dump(data, sys.stdout)


if __name__ == "__main__":
    main()
