#!/usr/bin/env python3
"""Draws the README's picture from the first table of docs/performance.md.

Each row of that table has a name, a link that states the condition, and etcd's and stele's
figures in the same unit.
"""

from html import escape
from itertools import dropwhile, takewhile
from pathlib import Path

DOCS = Path(__file__).resolve().parent.parent / "docs"
WIDTH, ROW_HEIGHT, BAR_LEFT, BAR_WIDTH = 820, 56, 400, 290
COLOURS = {"etcd": "#8c959f", "stele": "#0969da"}


def read_rows() -> list[list[str]]:
    lines = (DOCS / "performance.md").read_text().splitlines()
    table = takewhile(bool, dropwhile(lambda line: not line.startswith("|"), lines))
    return [[cell.strip() for cell in line.split("|")[1:5]] for line in table][2:]


def draw_row(top: int, name: str, link: str, figures: list[str]) -> list[str]:
    values = [float(figure.split()[0].replace(",", "")) for figure in figures]
    condition = link.removeprefix("[").partition("]")[0].replace("`", "")
    shapes = [
        f'<text x="16" y="{top + 15}">{escape(name)}</text>',
        f'<text x="16" y="{top + 33}" font-size="12" fill="#59636e">{escape(condition)}</text>',
    ]
    for at, (server, colour) in enumerate(COLOURS.items()):
        y, width = top + 21 * at, max(1, round(BAR_WIDTH * values[at] / max(values)))
        label = escape(f"{server} {figures[at]}")
        shapes += [
            f'<rect x="{BAR_LEFT}" y="{y}" width="{width}" height="18" fill="{colour}"/>',
            f'<text x="{BAR_LEFT + width + 8}" y="{y + 14}">{label}</text>',
        ]
    return shapes


def main() -> None:
    rows = read_rows()
    size = f'width="{WIDTH}" height="{ROW_HEIGHT * len(rows) + 48}"'
    shapes = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="14">',
        f'<rect {size} fill="white"/>',
        '<text x="16" y="26" font-weight="bold">CPU time of one member; shorter is better</text>',
    ]
    for at, (name, link, *figures) in enumerate(rows):
        shapes += draw_row(48 + ROW_HEIGHT * at, name, link, figures)
    (DOCS / "headline.svg").write_text("\n".join([*shapes, "</svg>\n"]))


if __name__ == "__main__":
    main()
