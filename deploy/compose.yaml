# Three nodes on one machine, to try totora in containers: docker compose -f deploy/compose.yaml up --build
# The page of the first node is at http://127.0.0.1:8081.
# compose-site.yaml runs a site on three hosts.
x-node: &node
  build: {context: .., dockerfile: deploy/Dockerfile}
  restart: on-failure
  stop_grace_period: 90s  # --grace of totora run, and 30 s for the node
  init: true  # The entry point below replaces the process 1 of the image.
  entrypoint: [totora, serve, --discover, "nodes:7000", --expect, "3", --data, /data/raft, --http, "0.0.0.0:8080", --insecure-plaintext]

services:
  node-1:
    <<: *node
    hostname: node-1
    command: [--id, "1"]
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["data-1:/data"]
    networks: {default: {aliases: [nodes, node-1.nodes]}}
  node-2:
    <<: *node
    hostname: node-2
    command: [--id, "2"]
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["data-2:/data"]
    networks: {default: {aliases: [nodes, node-2.nodes]}}
  node-3:
    <<: *node
    hostname: node-3
    command: [--id, "3"]
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["data-3:/data"]
    networks: {default: {aliases: [nodes, node-3.nodes]}}

volumes:
  data-1:
  data-2:
  data-3:
