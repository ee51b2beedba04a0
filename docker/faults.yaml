# An application beside a stele that injects random faults. The exit status is the application's.
#
#   docker compose -p stele-faults -f docker/faults.yaml up --exit-code-from app
#
# SEED selects the faults, and stele's log names each one. Replace `app` with your own tests.
# `extends` builds the image. Delete it in a copy of this file outside the clone.
services:
  stele:
    image: ${STELE_IMAGE:-stele}
    extends: {file: image/services.yaml, service: build}
    command:
      - --stele-chaos=${SEED:-1}
      - --stele-console=write
      - --advertise-client-urls=http://stele:2379
      - --data-dir=/scratch/data
    # Every run starts with an empty store.
    tmpfs:
      - /scratch
    # For the console and `stele fault`. Loopback only, because any caller may inject faults.
    ports:
      - "127.0.0.1:2379:2379"

  app:
    image: ${GO_IMAGE:-golang:1.26-bookworm}
    working_dir: /examples
    command: go run ./kubernetes-update --endpoints stele:2379
    volumes:
      - ../examples:/examples:ro
    depends_on:
      stele:
        condition: service_healthy
