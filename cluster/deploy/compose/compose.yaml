# Three coordinators and three nodes on one machine, with TLS, API keys and a daily backup. The guide is
# docs/kubernetes.md. The query ports are published on 127.0.0.1:7501 to 7503.
#
# Variables: DOCENT_IMAGE (the image that you built), DOCENT_NODE_MEMORY (the memory limit of each node).
name: docent

x-container: &container
  image: ${DOCENT_IMAGE:-docent}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-member: &member
  <<: *container
  restart: unless-stopped
  stop_grace_period: 30s
  tmpfs: ["/tmp:mode=1777"]
  ulimits:
    nofile: {soft: 65536, hard: 65536}
  depends_on:
    secrets: {condition: service_completed_successfully}

x-healthcheck: &healthcheck
  interval: 5s
  timeout: 5s
  retries: 3
  # A node that replaces itself is ready only when it has copied its replicas.
  start_period: 30m

x-coordinators: &coordinators coordinator-1:7401,coordinator-2:7401,coordinator-3:7401

x-coordinator: &coordinator
  <<: *member
  command: [coordinator]
  healthcheck:
    <<: *healthcheck
    test: [CMD, curl, --fail, --silent, --noproxy, "*", "http://127.0.0.1:7401/readyz"]

x-coordinator-environment: &coordinator-environment
  DOCENT_COORDINATOR__LISTEN: 0.0.0.0:7401
  DOCENT_COORDINATOR__COORDINATORS: *coordinators
  DOCENT_COORDINATOR__DATA_DIR: /var/lib/docent/coordinator
  DOCENT_COORDINATOR__SECRET_FILE: /etc/docent/cluster-secret/secret
  DOCENT_COORDINATOR__BACKUP_INTERVAL_S: "86400"
  # For docent-admin.
  DOCENT_NODES: https://node-1:7501,https://node-2:7501,https://node-3:7501

x-node: &node
  <<: *member
  command: [node]
  # Without a limit, each node would count on the whole machine's memory for its caches and for training.
  mem_limit: ${DOCENT_NODE_MEMORY:-2g}
  healthcheck:
    <<: *healthcheck
    test: [CMD, curl, --fail, --silent, --noproxy, "*", "http://127.0.0.1:7601/readyz"]

x-node-environment: &node-environment
  DOCENT_NODE__INTERNAL_LISTEN: 0.0.0.0:7601
  DOCENT_NODE__QUERY_LISTEN: 0.0.0.0:7501
  DOCENT_NODE__COORDINATORS: *coordinators
  DOCENT_NODE__DATA_DIR: /var/lib/docent/node
  DOCENT_NODE__TOKEN_FILE: /etc/docent/node-secrets/token
  DOCENT_NODE__DATA_KEY_FILE: /etc/docent/node-secrets/data-key
  DOCENT_NODE__BACKUP_DIR: /var/backups/docent

services:
  # Runs before the members and exits. It never replaces the cluster secret or the data key. The join token is made
  # anew each time, so that it follows a rotation of the secret.
  secrets:
    <<: *container
    network_mode: none
    entrypoint: [sh, -euc]
    command:
      - |
        cd /etc/docent
        umask 077
        [ -e cluster-secret/secret ] || docent secret create cluster-secret/secret
        [ -e node-secrets/data-key ] || docent data-key create node-secrets/data-key
        docent token create --secret-file cluster-secret/secret --reusable --no-expiry > node-secrets/token.new
        mv node-secrets/token.new node-secrets/token
    volumes:
      - cluster-secret:/etc/docent/cluster-secret
      - node-secrets:/etc/docent/node-secrets

  coordinator-1:
    <<: *coordinator
    environment:
      <<: *coordinator-environment
      DOCENT_COORDINATOR__ID: "1"
    volumes:
      - coordinator-1:/var/lib/docent
      - cluster-secret:/etc/docent/cluster-secret:ro

  coordinator-2:
    <<: *coordinator
    environment:
      <<: *coordinator-environment
      DOCENT_COORDINATOR__ID: "2"
    volumes:
      - coordinator-2:/var/lib/docent
      - cluster-secret:/etc/docent/cluster-secret:ro

  coordinator-3:
    <<: *coordinator
    environment:
      <<: *coordinator-environment
      DOCENT_COORDINATOR__ID: "3"
    volumes:
      - coordinator-3:/var/lib/docent
      - cluster-secret:/etc/docent/cluster-secret:ro

  node-1:
    <<: *node
    environment:
      <<: *node-environment
      DOCENT_NODE__NAME: node-1
      DOCENT_NODE__ADVERTISE_INTERNAL: node-1:7601
    ports: ["127.0.0.1:7501:7501"]
    volumes:
      - node-1:/var/lib/docent
      - node-secrets:/etc/docent/node-secrets:ro
      - backups:/var/backups/docent

  node-2:
    <<: *node
    environment:
      <<: *node-environment
      DOCENT_NODE__NAME: node-2
      DOCENT_NODE__ADVERTISE_INTERNAL: node-2:7601
    ports: ["127.0.0.1:7502:7501"]
    volumes:
      - node-2:/var/lib/docent
      - node-secrets:/etc/docent/node-secrets:ro
      - backups:/var/backups/docent

  node-3:
    <<: *node
    environment:
      <<: *node-environment
      DOCENT_NODE__NAME: node-3
      DOCENT_NODE__ADVERTISE_INTERNAL: node-3:7601
    ports: ["127.0.0.1:7503:7501"]
    volumes:
      - node-3:/var/lib/docent
      - node-secrets:/etc/docent/node-secrets:ro
      - backups:/var/backups/docent

volumes:
  cluster-secret:
  node-secrets:
  backups:
  coordinator-1:
  coordinator-2:
  coordinator-3:
  node-1:
  node-2:
  node-3:
