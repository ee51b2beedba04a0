#!/usr/bin/env bash
# A wrapper of rustc for code with mutants, which breaks lints. With a wrapper, Cargo also keeps these
# builds apart from those of the real sources.
exec "$@" --cap-lints=allow
