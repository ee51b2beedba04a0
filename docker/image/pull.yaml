# Without STELE_IMAGE: no registry has the image `stele`, so a pull would fail.
services:
  pull:
    pull_policy: never
