# Runs three nodes in containers that are reachable only from this machine. See cluster/README.md.
name: balsa

x-node: &node
  build:
    context: ../..
    dockerfile: cluster/deploy/Dockerfile
  image: balsa
  # Reaps the processes that a killed node leaves behind.
  init: true
  restart: unless-stopped
  # A node needs up to ten seconds to stop, which is also the default limit.
  stop_grace_period: 15s

x-environment: &environment
  BALSA_PEERS: 1=node1:4001,2=node2:4001,3=node3:4001
  BALSA_LISTEN: 0.0.0.0:4001
  # The Compose network is private, so it does not need TLS.
  BALSA_INSECURE: "1"

services:
  node1:
    <<: *node
    environment: { <<: *environment, BALSA_ID: "1" }
    ports: ["127.0.0.1:4001:4001"]
    volumes: ["data1:/data"]
  node2:
    <<: *node
    environment: { <<: *environment, BALSA_ID: "2" }
    ports: ["127.0.0.1:4002:4001"]
    volumes: ["data2:/data"]
  node3:
    <<: *node
    environment: { <<: *environment, BALSA_ID: "3" }
    ports: ["127.0.0.1:4003:4001"]
    volumes: ["data3:/data"]

volumes:
  data1:
  data2:
  data3:
