# A small app beside three nodes, for development. See docs/guides/docker.md.
name: balsa

x-container: &container # Built from the Dockerfile in this directory. A registry may have another image of that name.
  image: balsa
  pull_policy: never
  # Reaps the processes that a killed node leaves behind.
  init: true
  restart: unless-stopped

x-node: &node
  <<: *container
  command: [serve]
  depends_on:
    found: { condition: service_completed_successfully }
  # A node needs up to ten seconds to stop, which is also the default limit.
  stop_grace_period: 15s
  healthcheck:
    test:
      [
        CMD,
        node,
        -e,
        "fetch('http://127.0.0.1:4001/readyz').then(({ ok }) => process.exit(ok ? 0 : 1))",
      ]
    interval: 5s

x-environment: &environment
  BALSA_PEERS: 1=node1:4001,2=node2:4001,3=node3:4001
  BALSA_ENDPOINTS: node1:4001,node2:4001,node3:4001
  BALSA_LISTEN: 0.0.0.0:4001
  # Every container on this network has full access, and so has whoever reaches a published port.
  BALSA_INSECURE: "1"

services:
  app:
    <<: *container
    # The image has Node and the package balsa, so the example needs no image of its own.
    entrypoint: [node, /balsa/app.mjs]
    volumes: ["./compose-app.mjs:/balsa/app.mjs:ro"]
    environment:
      DATABASE_URL: balsa://node1:4001,node2:4001,node3:4001
    ports: ["127.0.0.1:3000:3000"]
    depends_on:
      node1: { condition: service_healthy }
      node2: { condition: service_healthy }
      node3: { condition: service_healthy }
  # Founds the cluster when this container first runs, so no restart replaces lost volumes with an empty cluster.
  found:
    <<: *container
    restart: "no"
    entrypoint: [sh, -ec]
    command:
      - |
        [ -e "$$BALSA_FOUNDED_FILE" ] || [ -d /data/log ] || balsa found
        touch "$$BALSA_FOUNDED_FILE"
    volumes: ["data1:/data"]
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
