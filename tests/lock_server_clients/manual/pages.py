"""Finds the code blocks of the manual, and remembers which of them a test has used."""

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
LANGUAGES = {"go", "java", "js", "php", "python", "ruby"}


@dataclass(frozen=True)
class Block:
    page: str
    heading: str
    language: str
    text: str

    def is_recipe(self):
        """Whether it is code for a Redis client. Rustdoc runs the blocks that use this crate."""
        return self.language in LANGUAGES or "redis-cli " in self.text or "rslock::" in self.text


def blocks_of(page):
    heading = ""
    for found in re.finditer(r"^#+ ([^\n]*)$|^```(\S*)\n(.*?)^```$", page.read_text(), re.M | re.S):
        if found[1]:
            heading = found[1]
        else:
            yield Block(str(page.relative_to(ROOT)), heading, found[2], found[3])


class Manual:
    def __init__(self):
        pages = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
        self.blocks = [block for page in pages for block in blocks_of(page)]
        self.used = set()

    def find(self, page, heading, language):
        """The text of all such blocks of a section."""
        found = [block for block in self.blocks if (block.page, block.heading, block.language) == (page, heading, language)]
        if not found:
            raise LookupError(f"{page} has no block of {language} under '{heading}'")
        self.used.update(found)
        return "".join(block.text for block in found)

    def unused(self):
        return [block for block in self.blocks if block.is_recipe() and block not in self.used]
