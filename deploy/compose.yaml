# Three servers on one machine, for development and CI: see docs/deploy.md.
# There is no TLS: anyone on this host or in this project's network has full access.
name: folkmoot

x-server: &server
  build: ..
  environment:
    FOLKMOOT_TLS_INSECURE: "true"
    FOLKMOOT_MEMBERS: >-
      1=folkmoot-1:7410,folkmoot-1:7400
      2=folkmoot-2:7410,folkmoot-2:7400
      3=folkmoot-3:7410,folkmoot-3:7400
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  folkmoot-1:
    <<: *server
    command: [server, --node-id, "1"]
    volumes: ["data-1:/var/lib/folkmoot"]
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7420:7420"]
  folkmoot-2:
    <<: *server
    command: [server, --node-id, "2"]
    volumes: ["data-2:/var/lib/folkmoot"]
    ports: ["127.0.0.1:7401:7400", "127.0.0.1:7421:7420"]
  folkmoot-3:
    <<: *server
    command: [server, --node-id, "3"]
    volumes: ["data-3:/var/lib/folkmoot"]
    ports: ["127.0.0.1:7402:7400", "127.0.0.1:7422:7420"]

volumes:
  data-1:
  data-2:
  data-3:
