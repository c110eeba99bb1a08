# The server, the gateway and the command line: see docs/deploy.md.
ARG BASE=docker.io/library/python:3.13-slim

FROM ${BASE} AS build
COPY . /src
RUN python -m venv /opt/folkmoot \
 && /opt/folkmoot/bin/pip install --no-cache-dir '/src[fast,gateway]' \
 && /opt/folkmoot/bin/pip uninstall --yes pip setuptools

FROM ${BASE}
RUN apt-get update \
 && apt-get install --yes --no-install-recommends curl \
 && apt-get clean && rm -rf /var/lib/apt/lists/* \
 && useradd --uid 7400 --user-group --home-dir /var/lib/folkmoot folkmoot \
 && install -d -o 7400 -g 7400 -m 0700 /var/lib/folkmoot /certs
COPY --from=build /opt/folkmoot /opt/folkmoot
# The data is one level down: the top of a volume may be root's, and have a lost+found.
# It listens on all addresses: its own name may not resolve yet.
ENV PATH=/opt/folkmoot/bin:$PATH \
    FOLKMOOT_DATA_DIR=/var/lib/folkmoot/data \
    FOLKMOOT_CLIENT_LISTEN=0.0.0.0:7400 \
    FOLKMOOT_PEER_LISTEN=0.0.0.0:7410 \
    FOLKMOOT_ADMIN_LISTEN=0.0.0.0:7420
USER 7400:7400
VOLUME /var/lib/folkmoot
EXPOSE 7400 7410 7420
STOPSIGNAL SIGTERM
# HTTPS first: a server with certificates would log each attempt in plain text.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s \
    CMD curl -fsk --noproxy '*' https://127.0.0.1:7420/health/ready \
     || curl -fs --noproxy '*' http://127.0.0.1:7420/health/ready || exit 1
ENTRYPOINT ["folkmoot"]
CMD ["server", "--node-id", "1", "--member", "1=127.0.0.1:7410,127.0.0.1:7400"]
