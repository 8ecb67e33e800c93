# Three nodes on one machine, each with its own token, PIN and volumes. See docs/operate/deploy-compose.md.
name: hizo

x-node: &node
  image: ${HIZO_IMAGE:-localhost/hizo:local}
  restart: unless-stopped
  stop_grace_period: 15s        # transferring leadership and finishing calls take up to 5 s each
  read_only: true
  cap_drop: [ALL]
  cap_add: [CHOWN, SETUID, SETGID]   # for the entrypoint; hizod runs without them
  security_opt: ["no-new-privileges"]
  tmpfs: ["/run/hizo:size=1m,mode=0700"]
  healthcheck:
    test: entrypoint hizod health --config /run/hizo/hizod.yaml
    interval: 10s
    timeout: 5s
    retries: 3

services:
  n1:
    <<: *node
    hostname: n1
    environment: {HIZO_NODE: n1, HIZO_FIRST: n1, HIZO_SOFTHSM: "yes", HIZO_PIN_FILE: /run/secrets/pin-n1}
    secrets: [pin-n1]
    ports: ["127.0.0.1:${HIZO_PORT_N1:-7310}:7300"]
    volumes: ["./hizod.yaml.in:/etc/hizo/hizod.yaml.in:ro", "n1-data:/var/lib/hizo", "n1-token:/var/lib/hizo-token"]
  n2:
    <<: *node
    hostname: n2
    environment: {HIZO_NODE: n2, HIZO_FIRST: n1, HIZO_SOFTHSM: "yes", HIZO_PIN_FILE: /run/secrets/pin-n2}
    secrets: [pin-n2]
    ports: ["127.0.0.1:${HIZO_PORT_N2:-7320}:7300"]
    volumes: ["./hizod.yaml.in:/etc/hizo/hizod.yaml.in:ro", "n2-data:/var/lib/hizo", "n2-token:/var/lib/hizo-token"]
  n3:
    <<: *node
    hostname: n3
    environment: {HIZO_NODE: n3, HIZO_FIRST: n1, HIZO_SOFTHSM: "yes", HIZO_PIN_FILE: /run/secrets/pin-n3}
    secrets: [pin-n3]
    ports: ["127.0.0.1:${HIZO_PORT_N3:-7330}:7300"]
    volumes: ["./hizod.yaml.in:/etc/hizo/hizod.yaml.in:ro", "n3-data:/var/lib/hizo", "n3-token:/var/lib/hizo-token"]

# The script setup creates these files with mode 0600.
secrets:
  pin-n1: {file: "${HIZO_SECRETS:-./cluster/secrets}/pin-n1"}
  pin-n2: {file: "${HIZO_SECRETS:-./cluster/secrets}/pin-n2"}
  pin-n3: {file: "${HIZO_SECRETS:-./cluster/secrets}/pin-n3"}

volumes:
  n1-data:
  n1-token:
  n2-data:
  n2-token:
  n3-data:
  n3-token:
