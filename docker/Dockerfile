# Two small images with the same layout as etcd's image, so command lines written for etcd work.
# /usr/local/bin has stele, also under the name `etcd`, and the real etcdctl. The target `drop-in`
# behaves as etcd's image does. The default target adds a volume, a health check, an entry point,
# and the variables and scripts of Bitnami's image.
#
#   docker build -f docker/Dockerfile -t stele .
#   docker build -f docker/Dockerfile -t stele:drop-in --target drop-in .
#   docker buildx bake -f docker/bake.hcl        for amd64 and arm64
#
# The base images are arguments so that a mirror or a hardened base can stand in
# for them. The runtime image needs glibc and libstdc++ no older than the build
# image's.
ARG BUILD_IMAGE=rust:1.94-bookworm
ARG GO_IMAGE=golang:1.26-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim
# Cargo's profile: `release`, or `quick`, which builds in less time and memory.
ARG STELE_PROFILE=release
# The path of a binary in the build context, such as prebuilt/stele, to use instead of compiling. If
# you set it, also write the output of scripts/notices.py to NOTICES, as scripts/wrap-image.sh does.
ARG PREBUILT=

# Stops at once if the builder has too little memory or too old a Rust. This is a separate stage so
# that both profiles share the layers up to RocksDB.
FROM ${BUILD_IMAGE} AS check
ARG PREBUILT
ARG STELE_PROFILE
ARG STELE_MEMORY_CHECK
WORKDIR /src
COPY Cargo.toml ./
COPY scripts/apt.sh scripts/check-build.sh scripts/memory.sh scripts/
RUN [ -n "$PREBUILT" ] || scripts/check-build.sh "$STELE_PROFILE"

FROM ${BUILD_IMAGE} AS build
ARG PREBUILT
WORKDIR /src
# BuildKit runs a stage only if another one copies from it.
COPY --from=check /src/scripts/apt.sh scripts/
# Each step copies only the files that it reads, so an edit of the sources recompiles only stele.
# These are layers and not cache mounts: they work without BuildKit, and architectures and clones
# cannot mix their results.
COPY scripts/install-build.sh scripts/
RUN [ -n "$PREBUILT" ] || { scripts/install-build.sh && \
    bash -c 'command -v python3 || { source scripts/apt.sh && install_packages python3; }'; }

# RocksDB and the crates are built for an empty program.
COPY .cargo .cargo
COPY Cargo.toml Cargo.lock ./
COPY scripts/build-rocksdb.sh scripts/cargo.sh scripts/configure-cargo.sh scripts/memory.sh scripts/
# Compilers that run at once. By default, as many as cores and memory allow.
ARG STELE_JOBS
RUN [ -n "$PREBUILT" ] || { mkdir src && touch src/lib.rs && \
    echo 'fn main() {}' | tee build.rs >src/main.rs && \
    scripts/configure-cargo.sh; }
ARG STELE_PROFILE
# Cargo would keep the empty program if the real sources are older, so clean it away.
RUN [ -n "$PREBUILT" ] || { scripts/cargo.sh build --profile "$STELE_PROFILE" --locked --lib && \
    scripts/cargo.sh clean --profile "$STELE_PROFILE" --locked --package stele && \
    rm -r build.rs src; }

COPY build.rs ./
COPY proto proto
COPY src src
# The commit that `stele --version` prints.
ARG STELE_GIT_SHA
RUN [ -n "$PREBUILT" ] || scripts/cargo.sh build --profile "$STELE_PROFILE" --locked --bin stele

COPY . .
# Strip the debug information, which is most of the binary's size. The other names are hard links,
# because installers take them out with `docker cp`, which does not follow a symbolic link.
RUN mkdir /out /scripts /licences && \
    if [ -n "$PREBUILT" ]; then \
        install -m 0755 "$PREBUILT" /out/stele; \
    else \
        strip --strip-debug -o /out/stele "target/$STELE_PROFILE/stele" && \
        scripts/notices.py >NOTICES; \
    fi && \
    cp LICENSE /licences/ && \
    if [ -e NOTICES ]; then cp NOTICES /licences/; fi && \
    install -m 0755 docker/entry docker/etcdctl-login docker/healthcheck docker/members \
        docker/start-member docker/default-healthcheck /scripts/ && \
    chmod -R 0755 docker/bitnami && \
    ln /out/stele /out/etcd && \
    ln /out/stele /out/etcdutl

# Builds etcd's own etcdctl, at the version that the tests use. Health checks, chart hooks and
# operators run it inside the container.
FROM ${GO_IMAGE} AS tools
ARG PREBUILT_ETCDCTL=
WORKDIR /src
# Go's image has root certificates, but a plain base image that stands in for it may have none.
RUN if [ ! -e /etc/ssl/certs/ca-certificates.crt ] && command -v apt-get && apt-get update; then \
        apt-get install --yes --no-install-recommends ca-certificates || \
            echo 'warning: cannot install root certificates' >&2; \
    fi
# This copy makes BuildKit wait for stele, whose compilers may take all the memory. For the same
# reason, `-p` limits Go's compilers.
COPY --from=build /licences/LICENSE /tmp/
COPY ${PREBUILT_ETCDCTL:-tests/reference} ./
RUN mkdir -p /out /licences /certificates && \
    if [ -e /etc/ssl/certs/ca-certificates.crt ]; then \
        cp /etc/ssl/certs/ca-certificates.crt /certificates/; \
    else \
        echo 'warning: the Go image has no root certificates to put into the image' >&2; \
    fi && \
    if [ -n "$PREBUILT_ETCDCTL" ]; then \
        install -m 0755 "${PREBUILT_ETCDCTL##*/}" /out/etcdctl; \
    else \
        CGO_ENABLED=0 go build -p 4 -mod=readonly -trimpath -ldflags '-s -w' \
            -o /out/etcdctl go.etcd.io/etcd/etcdctl/v3 && \
        go list -deps -f '{{with .Module}}{{.Dir}}{{end}}' go.etcd.io/etcd/etcdctl/v3 >/tmp/modules && \
        find $(sort -u /tmp/modules) -maxdepth 1 -type f \( -iname 'licen[cs]e*' -o -iname 'notice*' \) \
            -exec tail -v -n +1 {} + >/licences/etcdctl; \
    fi

# Follows etcd's Dockerfile: no entry point, volume, health check, user or variable.
FROM ${RUNTIME_IMAGE} AS drop-in
LABEL org.opencontainers.image.title="stele" \
    org.opencontainers.image.description="A drop-in replacement for etcd: its 3.7 API over RocksDB" \
    org.opencontainers.image.licenses="Apache-2.0"
# Compose files written for etcd's Alpine images check health with wget. Install BusyBox's wget,
# which those images have.
RUN if ! command -v wget && command -v apt-get; then \
        apt-get update && apt-get install --yes --no-install-recommends busybox && \
        ln -s "$(command -v busybox)" /usr/bin/wget && \
        apt-get clean && rm -rf /var/lib/apt/lists/*; \
    fi
# The archive needs root certificates to reach a bucket. They are taken from the Go image, so that
# the runtime image needs no OpenSSL.
COPY --from=tools /certificates/ /etc/ssl/certs/
COPY --from=tools /out/ /usr/local/bin/
COPY --from=tools /licences/ /usr/share/doc/stele/
COPY --from=build /out/ /usr/local/bin/
COPY --from=build /licences/ /usr/share/doc/stele/
# The user etcd has the name and id that scanners and charts expect, and nonroot is in the base of
# etcd's image. A new named volume inherits the owner of its mount point, so create the usual mount
# points. Any user may write to them, even without capabilities. The server's own folders are private.
RUN echo 'etcd:x:1001:' >>/etc/group && \
    echo 'etcd:x:1001:1001:etcd:/var/lib/etcd:/usr/sbin/nologin' >>/etc/passwd && \
    echo 'nonroot:x:65532:' >>/etc/group && \
    echo 'nonroot:x:65532:65532:nonroot:/var/lib/etcd:/usr/sbin/nologin' >>/etc/passwd && \
    install -d -m 1777 -o 1001 -g 0 /var/lib/etcd /var/etcd /etcd-data && \
    stele --version && etcdctl version
# As in etcd's image, USER is not set, because static pods and compose files mount directories and
# keys that only root may read. `--user 1001` works as well.
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]

FROM drop-in
COPY --from=build /scripts/ /usr/local/bin/
COPY --from=build /src/docker/bitnami/ /opt/bitnami/scripts/
RUN install -d -m 1777 -o 1001 -g 0 /bitnami/etcd /bitnami/etcd/data && \
    install -d -m 0775 -o 1001 -g 0 /opt/bitnami/etcd/conf && \
    ln -s /usr/local/bin /opt/bitnami/etcd/bin && \
    ln -s /usr/local/bin/entry /opt/bitnami/scripts/etcd/entrypoint.sh && \
    ln -s /usr/local/bin/healthcheck /opt/bitnami/scripts/etcd/healthcheck.sh
# Lets the server read ALLOW_NONE_AUTHENTICATION, ETCD_ROOT_PASSWORD and the like.
ENV STELE_BITNAMI_VARIABLES=yes
# Lets the server look for data at the default paths of the images that this one replaces.
ENV STELE_IN_IMAGE=yes
# Without a volume of their own, Compose services keep their data in this one.
VOLUME /var/lib/etcd
# On SIGTERM the server drains, flushes and exits with 0.
STOPSIGNAL SIGTERM
# The interval is short because the first check runs only after one interval, and Docker before 25
# refuses --start-interval. The script itself slows down once the member is healthy. Thirty retries
# keep the container healthy through an election.
HEALTHCHECK --interval=1s --timeout=30s --start-period=30s --retries=30 \
    CMD ["default-healthcheck"]
# This also clears the command of `drop-in`.
ENTRYPOINT ["entry"]
