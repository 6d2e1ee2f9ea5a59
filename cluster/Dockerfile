# syntax=docker/dockerfile:1
# A small image with the tidemill binary. Build it in the clone's root: docker build -f cluster/Dockerfile -t tidemill .
FROM rust:1.100-bookworm AS build
RUN apt-get update \
  && apt-get install -y --no-install-recommends clang libclang-dev python3-pip \
  && rm -rf /var/lib/apt/lists/*
WORKDIR /src
# Build RocksDB in its own layer: it takes long, and changes only when its version in these files changes.
COPY Cargo.toml Cargo.lock ./
COPY .ci/rocksdb.sh .ci/rocksdb.sh
RUN .ci/rocksdb.sh release > /dev/null
# Build the web console in its own layer too. It depends only on these files, which `.ci/console.sh` also names.
COPY LICENSE LICENSE
COPY .ci/console.sh .ci/node.sh .ci/
COPY proto/tidemill/v1 proto/tidemill/v1
COPY docs/errors docs/errors
COPY console console
RUN .ci/console.sh
COPY . .
# For `tidemill cluster status`: docker build --build-arg TIDEMILL_COMMIT=$(git rev-parse --short HEAD) ...
ARG TIDEMILL_COMMIT
RUN .ci/rocksdb.sh release > /dev/null \
  && CARGO_TARGET_DIR=/tmp/target cargo build --profile dist --locked -p tidemill \
  && install -D /tmp/target/dist/tidemill /out/tidemill \
  && mkdir -p /out/data

FROM debian:bookworm-slim
RUN apt-get update \
  && apt-get install -y --no-install-recommends ca-certificates libstdc++6 tini \
  && rm -rf /var/lib/apt/lists/* \
  && useradd --system --uid 7450 --home-dir /var/lib/tidemill tidemill
COPY --from=build /out/tidemill /usr/local/bin/tidemill
COPY --from=build --chown=7450:7450 /out/data /var/lib/tidemill
USER 7450:7450
WORKDIR /var/lib/tidemill
VOLUME /var/lib/tidemill
EXPOSE 7450 7470 7480
# `docker stop` sends SIGTERM, and the node then drains. Give it enough time: docker stop -t 60
STOPSIGNAL SIGTERM
# The node must not be process 1. That process cannot kill itself when its exit hangs, and has to wait for all orphans.
ENTRYPOINT ["tini", "--", "tidemill"]
CMD ["server", "--config", "/etc/tidemill/node.toml"]
