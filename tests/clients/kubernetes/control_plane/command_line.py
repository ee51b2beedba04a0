"""What soak.py and bench.py share as commands: options, the work folder and the exit status."""

import argparse
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from servers import Failure, NotYet


def new_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    # main.sh sets the hidden options.
    for name in ("etcd", "stele", "etcdctl", "apiserver"):
        parser.add_argument(f"--{name}", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--work", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--first-port", type=int, required=True, help=argparse.SUPPRESS)
    parser.add_argument(
        "--stele-option",
        action="append",
        default=[],
        metavar="FLAG",
        help="a flag for stele's members, as in --stele-option=--log-level=debug; may be repeated",
    )
    return parser


def add_count(parser: argparse.ArgumentParser, name: str, default: int, meaning: str) -> None:
    """Adds an option whose value is a positive integer."""
    explanation = f"{meaning} (default {default})"
    parser.add_argument(name, type=positive, default=default, metavar="N", help=explanation)


def positive(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"{text} must be at least 1")
    return number


def execute(parser: argparse.ArgumentParser, run: Callable[[argparse.Namespace], None]) -> None:
    """Calls `run` with a new folder in `options.work`, and deletes that folder on success."""
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.work.mkdir(parents=True, exist_ok=True)
    options.work = Path(tempfile.mkdtemp(prefix="run-", dir=options.work)).resolve()
    # Copy the binary, so that a concurrent build cannot change it during the run.
    options.stele = str(shutil.copy(options.stele, options.work / "stele-server"))
    try:
        run(options)
    except (Failure, NotYet) as failure:
        sys.exit(f"FAILED: {failure}\nThe logs are in {options.work}")
    except KeyboardInterrupt:
        sys.exit(f"Interrupted. The logs are in {options.work}")
    shutil.rmtree(options.work)
