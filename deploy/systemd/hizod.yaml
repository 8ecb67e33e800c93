# Configuration of a node that systemd runs. docs/operate/deploy.md says how to fill it in. hizod rejects unknown keys and names their line.
# All keys are in /usr/share/doc/hizod/docs/reference/configuration.md

node: NODE                      # unique in the cluster; never change it
data_dir: /var/lib/hizo/data
memory_lock: true               # keeps keys out of swap

peers:
  listen: ADDRESS:7301          # for the other nodes only
clients:
  listen: ADDRESS:7300          # for clients
gossip:
  listen: ADDRESS:7302          # gossip, TCP and UDP, for the other nodes only
  allowed_cidrs: [NETWORK]
observe:
  listen: 127.0.0.1:7903        # /healthz, /readyz and /metrics; HTTP without a login, so only Prometheus should reach it

backup:                         # the same on all nodes: a directory that all nodes mount from another machine
  directory: /var/lib/hizo/backups
  every: 24h
  keep: 14

seal:
  type: pkcs11
  pkcs11:
    module: /usr/lib/softhsm/libsofthsm2.so       # or your HSM's library
    token_label: hizo-NODE
    pin_file: $CREDENTIALS_DIRECTORY/hizo_pin      # from /etc/hizo/credentials/pin
