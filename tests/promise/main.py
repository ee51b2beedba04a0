"""Fails if the Rust API differs from the former release's: main.py FORMER.json CURRENT.json"""

import gc
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import planted
from surface import differences


def main() -> None:
    # The collector would scan millions of JSON values again and again, and find no cycle.
    gc.disable()
    former, current = map(Path, sys.argv[1:])
    with TemporaryDirectory() as scratch:
        planted.check(Path(scratch))
    if found := differences(former, current):
        print(*found, sep="\n", flush=True)
        sys.exit(
            "The public Rust API must stay as it was released. Restore what is gone or changed, and "
            "make what is new pub(crate). See docs/internals/rust-api.md."
        )
    print("The public Rust API is that of the former release.")


if __name__ == "__main__":
    main()
