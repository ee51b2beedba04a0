# `docker compose up` starts one member on port 2379, with its data in the volume stele_data.
name: stele
include:
  - docker/single.yaml
