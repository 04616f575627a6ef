# One binary in a small image: docker build -t dohle . && docker run -p 127.0.0.1:9092:9092 -v dohle:/data dohle
# For another architecture, add --platform linux/arm64 or linux/amd64. The compiler still runs natively; for Podman, see packages/README.md.
# Needs BuildKit or Podman. Docker's legacy builder supports neither $BUILDPLATFORM nor cache mounts: install the buildx plug-in.
FROM --platform=$BUILDPLATFORM rust:1.100-bookworm AS build
ARG TARGETARCH
RUN set -eu; if [ "$TARGETARCH" != "$(dpkg --print-architecture)" ]; then \
        case $TARGETARCH in arm64) machine=aarch64 ;; amd64) machine=x86_64 ;; *) echo "unsupported architecture $TARGETARCH" && exit 1 ;; esac; \
        apt-get update; \
        apt-get install --yes --no-install-recommends "gcc-$(echo $machine | tr _ -)-linux-gnu" "libc6-dev-$TARGETARCH-cross"; \
        rustup target add "$machine-unknown-linux-gnu"; \
    fi
# --build-arg DOHLE_PROFILE=dist compiles the faster binary that a release has, which takes much more time and memory.
ARG DOHLE_PROFILE=release
# `dist` compiles twice, for profile-guided optimization. To compile it once, add --build-arg DOHLE_PGO=0.
ARG DOHLE_PGO=1
RUN if [ "$DOHLE_PROFILE" = dist ] && [ "$DOHLE_PGO" != 0 ]; then rustup component add llvm-tools; fi
ENV CARGO_HOME=/cache/cargo CARGO_TARGET_DIR=/cache/target
WORKDIR /build
# Copy only the compiler's inputs before it runs. Cargo rejects a workspace that lacks a member or a declared test or benchmark.
COPY .cargo .cargo
COPY benches/*.rs benches/
COPY tests/broker/main.rs tests/broker/
COPY compat-tests/Cargo.toml compat-tests/
COPY compat-tests/src/lib.rs compat-tests/src/
COPY compat-tests/src/bin compat-tests/src/bin
COPY compat-tests/tests compat-tests/tests
COPY conformance/Cargo.toml conformance/
COPY conformance/src/lib.rs conformance/src/
COPY packages/image-binary.sh packages/toolchain.sh packages/train.sh packages/
COPY Cargo.toml Cargo.lock ./
COPY src src
# The context has no .git. For `dohle --version` to name the commit, add --build-arg DOHLE_COMMIT="$(git rev-parse HEAD)".
ARG DOHLE_COMMIT
# Cargo runs one compiler per core. To use less memory, add --build-arg CARGO_BUILD_JOBS=2.
ARG CARGO_BUILD_JOBS
RUN --mount=type=cache,id=dohle,target=/cache,sharing=locked packages/image-binary.sh "$TARGETARCH" "$DOHLE_PROFILE" /dohle
COPY Dockerfile LICENSE ./
COPY packages/image-files.sh packages/dependencies.sh packages/licenses.sh packages/
RUN --mount=type=cache,id=dohle,target=/cache,sharing=locked packages/image-files.sh "$TARGETARCH" / /dohle

FROM busybox:1.37
COPY --from=build /out/ /
COPY config/docker.toml /etc/dohle.toml
COPY config/image/start config/image/run config/image/kafka-storage /usr/local/lib/dohle/
COPY config/image/confluent-run /etc/confluent/docker/run
COPY config/image/confluent-configure /etc/confluent/docker/configure
COPY config/image/cub /usr/local/bin/
# /bin is last in PATH, so a real curl in a derived image takes precedence.
COPY config/image/curl /bin/
# Scripts written for Kafka's images look for these files, and rewrite some of them. Any user may write to the data directories.
# As in Confluent's image, user 1000 and group 0 may write to /etc/kafka, and only user 1000 to /etc/confluent/docker.
# The scripts are copied because users mount their own over /entrypoint.sh or /etc/kafka, and a mount follows a symbolic link.
RUN mkdir -p /data /kafka /var/lib/kafka/data /var/lib/redpanda/data /bitnami/kafka/data /etc/redpanda /etc/kafka/docker /etc/kafka/secrets /mnt/shared/config \
        /opt/bitnami/scripts/kafka /opt/kafka/bin /opt/kafka/config \
    && for name in ensure bash-config; do printf '#!/bin/sh\n' >"/etc/confluent/docker/$name"; done \
    && chmod 0777 /data /kafka /var/lib/kafka/data /var/lib/redpanda/data /bitnami/kafka /bitnami/kafka/data \
    && chown 1000:0 /etc/kafka && chmod 0775 /etc/kafka \
    && printf '#!/bin/sh\n' >/opt/bitnami/scripts/kafka/setup.sh && chmod 0755 /opt/bitnami/scripts/kafka/setup.sh \
    && for name in /etc/kafka/docker/run /etc/confluent/docker/launch /opt/bitnami/scripts/kafka/run.sh /opt/bitnami/scripts/kafka/entrypoint.sh \
        /run.sh /entrypoint.sh /usr/bin/start-kafka.sh /usr/bin/rpk; do cp /usr/local/lib/dohle/run $name; done \
    && chown -R 1000:0 /etc/confluent/docker && chmod -R 0755 /etc/confluent/docker \
    && for tools in /bin /usr/bin /opt/kafka/bin /opt/bitnami/kafka/bin; do \
        dohle install-tools $tools >/dev/null \
        && for suffix in '' .sh; do \
            cp /usr/local/lib/dohle/run $tools/kafka-server-start$suffix && cp /usr/local/lib/dohle/kafka-storage $tools/kafka-storage$suffix || exit; \
        done || exit; \
    done \
    && for dir in /etc/kafka/docker /usr/local/bin; do cp /usr/local/lib/dohle/kafka-storage $dir; done \
    && printf '#!/bin/sh\nexec sh "$@"\n' >/bin/bash && chmod 0755 /bin/bash && ln -s /bin/bash /usr/bin/bash
VOLUME /data
EXPOSE 9092 9404
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=5s --start-period=10s CMD ["/usr/local/lib/dohle/run", "health"]
ENTRYPOINT ["/usr/local/lib/dohle/start"]
