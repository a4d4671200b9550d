"""Builds the book with mdBook, and checks its links: book.py REFERENCES OUTPUT

mdBook reads one directory, but the manual also has pages and files outside docs/. They are copied to a temporary
directory with the layout of the repository, so that the same relative links work on GitHub and in the book.
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
CONTENTS = Path("docs/SUMMARY.md")
LOCAL_LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def linked_files(page: Path) -> list[Path]:
    return [resolve(page, link) for link in LOCAL_LINK.findall((ROOT / page).read_text())]


def stage(source: Path, pages: list[Path]) -> None:
    """Copies the pages and the files that they link to."""
    for file in {*pages, *(file for page in pages for file in linked_files(page))}:
        if (ROOT / file).is_file():
            (source / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(ROOT / file, source / file)
    contents = LOCAL_LINK.sub(lambda link: str(resolve(CONTENTS, link[0])), (ROOT / CONTENTS).read_text())
    (source / "SUMMARY.md").write_text(f"{contents}\n---\n\n[Contents]({CONTENTS})\n")
    # The references exist only in the book, so the page in the repository cannot link to them.
    page = source / "docs/LIBRARY-REFERENCE.md"
    page.write_text(re.sub(r"`(reference/\S+)`", r"[\1](../\1)", page.read_text()))


def broken_links(page: Path) -> Iterator[str]:
    content = page.read_text().partition("<main>")[2].partition("</main>")[0]
    for link in re.findall(r'<(?:a|img) [^>]*?(?:href|src)="([^"]*)"', content):
        url = urlsplit(html.unescape(link))
        target = resolve(page, unquote(url.path)) if url.path else page
        if url.scheme:
            continue
        if not target.is_file() or (url.fragment and f'id="{unquote(url.fragment)}"' not in target.read_text()):
            yield link


def main() -> None:
    references, output = (Path(argument).resolve() for argument in sys.argv[1:])
    pages = [CONTENTS, *linked_files(CONTENTS)]
    with tempfile.TemporaryDirectory() as directory:
        for name in "book.toml", "tables.css":
            shutil.copy(HERE / name, directory)
        stage(Path(directory, "src"), pages)
        subprocess.run(["mdbook", "build", "--dest-dir", output, directory], check=True)
    shutil.copytree(references, output / "reference")
    broken = [f"{page}: {link}" for page in pages for link in broken_links(output / page.with_suffix(".html"))]
    if broken:
        sys.exit("\n".join([f"these links are broken; correct them, or list their pages in {CONTENTS}:", *broken]))


if __name__ == "__main__":
    main()
