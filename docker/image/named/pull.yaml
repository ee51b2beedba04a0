# With STELE_IMAGE: Compose's default policy applies.
services:
  pull: {}
