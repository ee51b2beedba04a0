"""Lists the lines of the product that never ran, and prints their number for each folder.

    report.py LCOV_FILE OUTPUT_FILE
"""

import re
import sys
from collections import Counter
from pathlib import Path

UNIT_TESTS = re.compile(r"\n(?:pub\S*(?: \S+)? )?mod tests \{\n")
FUNCTION = re.compile(r"\bfn (\w+)")


def main() -> None:
    counts_file, output_file = map(Path, sys.argv[1:])
    counts = read_counts(counts_file)
    if not counts:
        raise SystemExit(f"{counts_file} has no file of src")

    total: Counter[str] = Counter()
    missed: Counter[str] = Counter()
    listing = []
    for file, lines in sorted(counts.items()):
        never_run = sorted(number for number, count in lines.items() if count == 0)
        listing += describe(file, never_run)

        folder = "/".join(file.parent.parts[:3])
        total[folder] += len(lines)
        missed[folder] += len(never_run)

    output_file.write_text("".join(f"{line}\n" for line in listing))

    print(f"\n{'folder':<28}{'lines':>8}{'never run':>12}")
    for folder in sorted(total):
        print(f"{folder:<28}{total[folder]:>8}{missed[folder]:>12}")
    print(f"{'all':<28}{total.total():>8}{missed.total():>12}")
    print(f"The lines that never ran are in {output_file}")


def read_counts(path: Path) -> dict[Path, dict[int, int]]:
    """How often each line of the product ran, by file and line number."""
    counts: dict[Path, dict[int, int]] = {}
    lines: dict[int, int] = {}
    for record in path.read_text().splitlines():
        kind, _, value = record.partition(":")
        if kind == "SF":
            file = Path(value).resolve().relative_to(Path.cwd())
            # A test program may include a file of src by a path of its own.
            lines = counts.setdefault(file, {})
        elif kind == "DA":
            number, count = map(int, value.split(",")[:2])
            lines[number] = lines.get(number, 0) + count

    return {file: without_tests(file, lines) for file, lines in counts.items() if is_product(file)}


def is_product(file: Path) -> bool:
    return file.parts[0] == "src" and "tests" not in file.with_suffix("").parts


def without_tests(file: Path, lines: dict[int, int]) -> dict[int, int]:
    """A file's own unit tests are at its end."""
    product = UNIT_TESTS.split(file.read_text())[0]
    last = product.count("\n") + 1
    return {number: count for number, count in lines.items() if number <= last}


def describe(file: Path, numbers: list[int]) -> list[str]:
    """Each run of lines follows a heading with its place and its function."""
    source = file.read_text().split("\n")
    listing = []
    for number in numbers:
        if number - 1 not in numbers:
            functions = FUNCTION.findall("\n".join(source[:number]))
            listing += ["", f"{file}:{number} in {functions[-1] if functions else 'no function'}"]
        listing.append(source[number - 1])
    return listing


if __name__ == "__main__":
    main()
