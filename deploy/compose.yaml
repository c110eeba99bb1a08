# Three servers on one machine, for development and CI: see docs/deploy.md.
name: folkmoot

x-container: &container
  build: ..
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-server: &server
  <<: *container
  depends_on:
    certs: { condition: service_completed_successfully }
  environment:
    FOLKMOOT_TLS_DIRECTORY: /certs/client-admin # for `docker compose exec`
    FOLKMOOT_MEMBERS: >-
      1=folkmoot-1:7410,folkmoot-1:7400
      2=folkmoot-2:7410,folkmoot-2:7400
      3=folkmoot-3:7410,folkmoot-3:7400
  restart: unless-stopped
  stop_grace_period: 30s

services:
  # Issues the certificates once. Without TLS, every user of the host could reach the data.
  certs:
    <<: *container
    working_dir: /certs
    volumes: ["certs:/certs"]
    entrypoint:
      - /bin/sh
      - -euc
      - |
        [ ! -e complete ] || exit 0
        rm -rf ca.crt ca.key node-? client-admin client-app
        folkmoot certs init --dir .
        for name in 1 2 3; do
          folkmoot certs issue node "$$name" --dir . --days 3650 --host 127.0.0.1
        done
        for name in admin app; do
          folkmoot certs issue client "$$name" --dir . --days 3650
        done
        rm ca.key
        touch complete
  folkmoot-1:
    <<: *server
    command: [server, --node-id, "1", --tls, /certs/node-1]
    volumes: ["data-1:/var/lib/folkmoot", "certs:/certs:ro"]
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7420:7420"]
  folkmoot-2:
    <<: *server
    command: [server, --node-id, "2", --tls, /certs/node-2]
    volumes: ["data-2:/var/lib/folkmoot", "certs:/certs:ro"]
    ports: ["127.0.0.1:7401:7400", "127.0.0.1:7421:7420"]
  folkmoot-3:
    <<: *server
    command: [server, --node-id, "3", --tls, /certs/node-3]
    volumes: ["data-3:/var/lib/folkmoot", "certs:/certs:ro"]
    ports: ["127.0.0.1:7402:7400", "127.0.0.1:7422:7420"]

volumes:
  certs:
  data-1:
  data-2:
  data-3:
