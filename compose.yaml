# A five-node cluster with an optional Prometheus:
#
#     docker compose up --build --detach --wait
#     docker compose --profile watch up --detach
#     docker compose exec node1 python gossipd.py call members
#
# To enable encryption and authentication, create a cluster secret first and name it in .env, so that later commands
# use it too. Only root and UID 10001, which runs the nodes, can then read the secret:
#
#     python gossipd.py secret > cluster.secret
#     sudo chown 10001 cluster.secret
#     echo GOSSIPD_SECRET_FILE=./cluster.secret >> .env
#
# Addresses are fixed because nodes identify a member by its ip:port, even across restarts. The `gossip` network is
# internal and carries only gossip. Metrics and health endpoints are served, without authentication, only on `watch`.
# node1 is the seed: the others join it by its name on `gossip`. node1 joins node2, so that any node can be restarted.

x-node: &node
  build: .
  image: gossipd
  # Unlike on-failure, this also restarts after a reboot. Docker backs off between attempts, up to a minute.
  restart: unless-stopped
  # Must exceed node.shutdown_s (default 5 s).
  stop_grace_period: 15s
  read_only: true
  tmpfs: /tmp
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: &logging {driver: json-file, options: {max-size: 20m, max-file: "5"}}  # by default, logs fill the disk
  secrets: [cluster.secret]

services:
  node1:
    <<: *node
    command: ["--listen", "172.30.0.11:5001", "--join", "node2.gossip:5001", "--set", "node.cluster=compose", "--set", "http.listen=172.30.1.11:5101"]
    environment: {"HEALTHZ": "http://172.30.1.11:5101/healthz"}
    volumes: ["node1:/data"]
    networks:
      gossip: {ipv4_address: 172.30.0.11, aliases: [node1.gossip]}
      watch: {ipv4_address: 172.30.1.11}
  node2:
    <<: *node
    command: ["--listen", "172.30.0.12:5001", "--join", "node1.gossip:5001", "--set", "node.cluster=compose", "--set", "http.listen=172.30.1.12:5101"]
    environment: {"HEALTHZ": "http://172.30.1.12:5101/healthz"}
    volumes: ["node2:/data"]
    networks:
      gossip: {ipv4_address: 172.30.0.12, aliases: [node2.gossip]}
      watch: {ipv4_address: 172.30.1.12}
  node3:
    <<: *node
    command: ["--listen", "172.30.0.13:5001", "--join", "node1.gossip:5001", "--set", "node.cluster=compose", "--set", "http.listen=172.30.1.13:5101"]
    environment: {"HEALTHZ": "http://172.30.1.13:5101/healthz"}
    volumes: ["node3:/data"]
    networks:
      gossip: {ipv4_address: 172.30.0.13, aliases: [node3.gossip]}
      watch: {ipv4_address: 172.30.1.13}
  node4:
    <<: *node
    command: ["--listen", "172.30.0.14:5001", "--join", "node1.gossip:5001", "--set", "node.cluster=compose", "--set", "http.listen=172.30.1.14:5101"]
    environment: {"HEALTHZ": "http://172.30.1.14:5101/healthz"}
    volumes: ["node4:/data"]
    networks:
      gossip: {ipv4_address: 172.30.0.14, aliases: [node4.gossip]}
      watch: {ipv4_address: 172.30.1.14}
  node5:
    <<: *node
    command: ["--listen", "172.30.0.15:5001", "--join", "node1.gossip:5001", "--set", "node.cluster=compose", "--set", "http.listen=172.30.1.15:5101"]
    environment: {"HEALTHZ": "http://172.30.1.15:5101/healthz"}
    volumes: ["node5:/data"]
    networks:
      gossip: {ipv4_address: 172.30.0.15, aliases: [node5.gossip]}
      watch: {ipv4_address: 172.30.1.15}
  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [watch]
    restart: unless-stopped
    logging: *logging
    command: ["--config.file=/etc/prometheus/compose.yml", "--storage.tsdb.path=/prometheus"]
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./config/collectors:/etc/prometheus:ro", "prometheus:/prometheus"]
    networks: [watch]

secrets:
  cluster.secret: {file: "${GOSSIPD_SECRET_FILE:-/dev/null}"}

volumes:
  node1:
  node2:
  node3:
  node4:
  node5:
  prometheus:

networks:
  gossip:
    internal: true
    ipam: {config: [{subnet: 172.30.0.0/24}]}
  watch:
    ipam: {config: [{subnet: 172.30.1.0/24}]}
