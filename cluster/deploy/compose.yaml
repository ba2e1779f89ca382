# Three nodes in containers, reachable from this machine alone. See README.md beside this file.
name: balsa

x-node: &node
  build:
    context: ../..
    dockerfile: cluster/deploy/Dockerfile
  image: balsa
  # Removes the processes that a killed node leaves.
  init: true
  restart: unless-stopped
  # A node needs up to ten seconds to stop, which is also the default limit.
  stop_grace_period: 15s

x-environment: &environment
  BALSA_PEERS: 1=node1:4001,2=node2:4001,3=node3:4001
  BALSA_LISTEN: 0.0.0.0:4001
  # The network of this file is closed, so it needs no TLS.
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
