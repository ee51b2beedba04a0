#!/usr/bin/env python3
"""Fails if a page in the given folder links to a file that the folder lacks.

tests/tidy checks the links' anchors, which packaging does not change.
"""

import re
import sys
from pathlib import Path

CODE = re.compile(r"```.*?```|`[^`\n]*`", re.DOTALL)
LINK = re.compile(r'(?:\]\(|^\[[^\]\n]+\]: |\b(?:src|href)=")([^\s)"#]+)', re.MULTILINE)

manual = Path(sys.argv[1]).resolve()
links = [
    (page, link)
    for page in manual.rglob("*.md")
    for link in LINK.findall(CODE.sub("", page.read_text(encoding="utf-8")))
    if ":" not in link
]
dead = 0
for page, link in links:
    target = (page.parent / link).resolve()
    if not (target.exists() and target.is_relative_to(manual)):
        print(f"{page.relative_to(manual)}: dead link to {link}", file=sys.stderr)
        dead += 1
print(f"{dead} of {len(links)} links are dead")
sys.exit(1 if dead or not links else 0)
