# One member with a continuous backup, and an S3 server to try it with. In production, the bucket
# belongs on other machines than the cluster.
#
#   export S3_SECRET=$(openssl rand -hex 16)
#   docker compose -p stele-archive -f docker/archive.yaml up --detach
#   docker compose -p stele-archive -f docker/archive.yaml exec stele stele archive list s3://backup/stele
#
# The bucket has all keys, and every program on a Linux host can reach its container. So its password
# has no default. A later `up` may set another password.
services:
  stele:
    image: ${STELE_IMAGE:-stele}
    extends: {file: image/services.yaml, service: build}
    command:
      - --data-dir=/var/lib/etcd
      - --stele-archive=s3://backup/stele
    environment:
      # Passed on from your shell. `read` or `write` serves http://localhost:2379/console/.
      ETCD_STELE_CONSOLE:
      # Passed on from your shell: the web pages that may call. By default, those on loopback may.
      ETCD_CORS:
      AWS_ENDPOINT_URL: http://s3:9000
      AWS_ACCESS_KEY_ID: stele
      AWS_SECRET_ACCESS_KEY: ${S3_SECRET:?set it to a random password for the bucket, of at least 8 characters}
    ports:
      - "127.0.0.1:2379:2379"
    volumes:
      - data:/var/lib/etcd
    depends_on:
      s3:
        condition: service_healthy

  s3:
    image: ${S3_IMAGE:-minio/minio:RELEASE.2025-01-20T14-49-07Z}
    # A folder that exists at the start becomes a bucket.
    entrypoint: [sh, -c, "mkdir -p /data/backup && exec minio server /data"]
    environment:
      MINIO_ROOT_USER: stele
      MINIO_ROOT_PASSWORD: ${S3_SECRET:?set it to a random password for the bucket, of at least 8 characters}
      MINIO_UPDATE: "off"
    healthcheck:
      test: [CMD, mc, ready, local]
      interval: 1s
      retries: 30
    volumes:
      - bucket:/data

volumes:
  data:
  bucket:
