# From the root of the repository: docker build -f docker/Dockerfile -t prkdb .
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
ARG PRKDB_COMMIT=""
RUN cargo build --profile dist --locked --package prkdb

FROM debian:bookworm-slim
COPY --from=build /source/target/dist/prkdb /usr/local/bin/prkdb
# The base image trusts no authority, and an archive in a bucket needs HTTPS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY packaging/healthcheck.sh /usr/local/bin/prkdb-healthcheck
RUN chmod 755 /usr/local/bin/prkdb-healthcheck \
    && groupadd --gid 10001 prkdb \
    && useradd --no-log-init --uid 10001 --gid 10001 --home-dir /data --shell /usr/sbin/nologin prkdb \
    && install -d -m 700 -o 10001 -g 10001 /data
# On these addresses a node needs a cluster key, or PRKDB_ALLOW_INSECURE=true.
ENV PRKDB_LISTEN=0.0.0.0:9090 PRKDB_HTTP=0.0.0.0:9091 PRKDB_DATA_DIR=/data/node
# The address that the node gives to clients and other nodes. Set it unless the port is published as this one.
ENV PRKDB_ADVERTISE=127.0.0.1:9090
USER 10001:10001
VOLUME /data
EXPOSE 9090 9091
STOPSIGNAL SIGTERM
HEALTHCHECK --start-period=5m CMD ["prkdb-healthcheck"]
ENTRYPOINT ["prkdb"]
CMD ["serve"]
