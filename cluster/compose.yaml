# Three nodes with Docker Compose, for experiments. In the clone's root:
#
#   docker compose -f cluster/compose.yaml up --build -d
#   docker compose -f cluster/compose.yaml exec node-1 tidemill cluster create --data-dir /var/lib/tidemill   # only once
#   TIDEMILL_ENDPOINT=http://127.0.0.1:7450 tidemill cluster status
#
# The nodes find each other through fixed addresses in their own network. They have no certificates, so their ports are
# published only on this machine.
name: tidemill

x-node: &node
  image: tidemill
  restart: on-failure
  stop_grace_period: 60s
  # Do not add `read_only`: Compose then refuses to write the configuration below into the container.
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536}
  configs:
    - {source: node, target: /etc/tidemill/node.toml}

services:
  node-1:
    <<: *node
    build: {context: .., dockerfile: cluster/Dockerfile}
    environment: {TIDEMILL_NODE_ID: "1", TIDEMILL_GRPC: "10.74.50.11:7450", TIDEMILL_PEER: "10.74.50.11:7470"}
    networks: {cluster: {ipv4_address: 10.74.50.11}}
    ports: ["127.0.0.1:7450:7450", "127.0.0.1:7480:7480"]
    volumes: ["data-1:/var/lib/tidemill"]
  node-2:
    <<: *node
    depends_on: [node-1] # builds the image only once
    environment: {TIDEMILL_NODE_ID: "2", TIDEMILL_GRPC: "10.74.50.12:7450", TIDEMILL_PEER: "10.74.50.12:7470"}
    networks: {cluster: {ipv4_address: 10.74.50.12}}
    ports: ["127.0.0.1:8450:7450", "127.0.0.1:8480:7480"]
    volumes: ["data-2:/var/lib/tidemill"]
  node-3:
    <<: *node
    depends_on: [node-1]
    environment: {TIDEMILL_NODE_ID: "3", TIDEMILL_GRPC: "10.74.50.13:7450", TIDEMILL_PEER: "10.74.50.13:7470"}
    networks: {cluster: {ipv4_address: 10.74.50.13}}
    ports: ["127.0.0.1:9450:7450", "127.0.0.1:9480:7480"]
    volumes: ["data-3:/var/lib/tidemill"]

networks:
  cluster:
    ipam: {config: [{subnet: 10.74.50.0/24}]}

volumes: {data-1: {}, data-2: {}, data-3: {}}

configs:
  node:
    # The environment variables above set the values that differ between the nodes.
    content: |
      cluster_name = "compose"
      node_id = 1
      data_dir = "/var/lib/tidemill"
      insecure_no_auth = true # only these nodes are in the network
      [listen]
      grpc = "127.0.0.1:7450"
      http = "0.0.0.0:7480"
      peer = "127.0.0.1:7470"
      [cluster]
      bootstrap = [
        { id = 1, peer = "10.74.50.11:7470", grpc = "10.74.50.11:7450", http = "10.74.50.11:7480" },
        { id = 2, peer = "10.74.50.12:7470", grpc = "10.74.50.12:7450", http = "10.74.50.12:7480" },
        { id = 3, peer = "10.74.50.13:7470", grpc = "10.74.50.13:7450", http = "10.74.50.13:7480" },
      ]
