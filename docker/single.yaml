# One member on 127.0.0.1:2379, its data in a named volume.
#
#   docker compose -p stele-single -f docker/single.yaml up
#
# This file sets no `name:`, because users have data in its volume docker_data. Pass -p for a new
# member: other repositories have a project `docker` too, and `down --volumes` can delete their data.
#
# STELE_PUBLISH_ADDRESS opens the port to other machines. The member has no login and no TLS, so first
# read docs/operate/compose.md.
#
# `extends` builds the image. Delete it in a copy of this file outside the clone. For Swarm, delete
# `ports` too: Swarm ignores their address, and publishes them on all addresses of every node.
services:
  stele:
    image: ${STELE_IMAGE:-stele}
    extends: {file: image/services.yaml, service: build}
    user: "1001:1001"
    command:
      - etcd
      - --name=default
      - --data-dir=/var/lib/etcd
      - --listen-client-urls=http://0.0.0.0:2379
      # Advertise the host's port, because `etcdctl --cluster` and clientv3's Sync dial this URL.
      - --advertise-client-urls=http://${STELE_ADVERTISE_HOST:-127.0.0.1}:2379
    environment:
      # Passed on from your shell. `read` or `write` serves http://localhost:2379/console/.
      ETCD_STELE_CONSOLE:
      # Passed on from your shell: the web pages that may call. By default, those on loopback may.
      ETCD_CORS:
    ports:
      - "${STELE_PUBLISH_ADDRESS:-127.0.0.1}:2379:2379"
    volumes:
      - data:/var/lib/etcd
    restart: unless-stopped
    # A clean stop usually takes under a second. This leaves more margin than Docker's default 10 s.
    stop_grace_period: 30s

volumes:
  data:
