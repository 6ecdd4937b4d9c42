# The Keyway image. Build it from the root of the repository:
#
#     podman build -t keyway:0.3.0 .
#
# See docs/deploy/containers.md.

# Any Debian 12 or 13 image.
ARG BASE=debian:trixie-slim

FROM ${BASE} AS build
# "source" compiles Keyway. "prebuilt" takes the packages that `./dev package` has built.
ARG PACKAGES=source
WORKDIR /src
COPY . .
# The version comes from the commit, so the build needs git.
RUN [ "$PACKAGES" = prebuilt ] || { apt-get update && apt-get install -y --no-install-recommends git && ./dev package; }

FROM ${BASE}
# "redis", or "valkey" on Debian 13.
ARG SERVER=redis
# The fixed IDs let Kubernetes verify that the user is not root. Group 0 can write /data, for platforms that assign an ID.
RUN --mount=type=bind,from=build,source=/src/build-package/packages,target=/packages \
    groupadd --gid 10001 keyway && \
    useradd --uid 10001 --gid keyway --home-dir /data --shell /usr/sbin/nologin keyway && \
    apt-get update && \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends /packages/*.deb "${SERVER}-server" tini && \
    apt-get clean && rm -rf /var/lib/apt/lists/* /var/log/apt /var/log/dpkg.log && \
    ln -s "/usr/bin/${SERVER}-server" /usr/local/bin/redis-server && \
    ln -s "/usr/bin/${SERVER}-cli" /usr/local/bin/redis-cli && \
    install -d -o keyway -g root -m 0770 /data
COPY deploy/entrypoint.sh /usr/local/bin/keyway-entrypoint

LABEL org.opencontainers.image.title="Keyway" \
      org.opencontainers.image.description="Use a Redis Cluster as if it were a single Redis server"
# A hot restart ends the original process, and the container would stop with it.
ENV KEYWAY_HOT_RESTART_TIMEOUT=0
ENV KEYWAY_BIND="* -::*"
USER 10001:10001
WORKDIR /data
# The proxy and its metrics; a metadata node, its Raft port and its metrics; a Redis node and its cluster bus.
EXPOSE 7379 9379 7380 17380 9380 6379 16379
# tini is PID 1. It forwards signals and reaps orphans.
ENTRYPOINT ["tini", "--", "keyway-entrypoint"]
CMD ["demo"]
