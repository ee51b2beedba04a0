# `docker compose up` starts one member on 127.0.0.1:2379, with its data in the volume stele_data.
name: stele
include:
  - docker/single.yaml
