# Three nodes on one host: QUORATE_SECRET=$(openssl rand -base64 32) docker compose up --build
# docs/operations/deployment.md has the loop that deploys a release.
x-node: &node
  build: .
  image: visits
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    # The script has no spaces, because older releases of podman split the argument at them.
    test: [CMD, node, -e, "fetch('http://127.0.0.1:8080/quorate/ready').then(r=>process.exit(r.ok?0:1))"]
    interval: 5s
    start_period: 60s
x-environment: &environment
  QUORATE_BOOTSTRAP: a=a:7000,b=b:7000,c=c:7000
  QUORATE_LISTEN: 0.0.0.0:7000
  QUORATE_DATA: /data
  PORT: 8080
  QUORATE_SECRET: ${QUORATE_SECRET:?}
  # After the first start, add the id that `quorate status` prints to .env.
  QUORATE_CLUSTER_ID: ${QUORATE_CLUSTER_ID:-}

services:
  a:
    <<: *node
    environment: { <<: *environment, QUORATE_ID: a }
    volumes: ["data-a:/data"]
    ports: ["8081:8080"]
  b:
    <<: *node
    environment: { <<: *environment, QUORATE_ID: b }
    volumes: ["data-b:/data"]
    ports: ["8082:8080"]
  c:
    <<: *node
    environment: { <<: *environment, QUORATE_ID: c }
    volumes: ["data-c:/data"]
    ports: ["8083:8080"]

# One-letter volume names would be mistaken for Windows drive letters.
volumes: { data-a: {}, data-b: {}, data-c: {} }
