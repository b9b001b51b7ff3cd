# A local three-node cluster for development. The nodes share a development CA, whose key is in the `config` volume.
# See docs/operations/containers.md for the commands.
name: starling

x-node: &node
  build: { context: .., dockerfile: deploy/Containerfile }
  entrypoint:
    - /usr/local/bin/starling
    - node
    - --data=/var/lib/starling/data
    - --listen=0.0.0.0:7400
    - --http=0.0.0.0:7480
    - --tokens=/etc/starling/tokens
    - --found=3
    - --seed=n1:7400,n2:7400,n3:7400
  healthcheck:
    test: [CMD, /usr/local/bin/starling, get, healthcheck]
    interval: 10s
    start_period: 60s
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  n1:
    <<: *node
    command: [--name=n1, "--advertise=n1:7400"]
    ports: ["127.0.0.1:7481:7480"]
    volumes: ["config:/etc/starling", "n1:/var/lib/starling"]
  n2:
    <<: *node
    command: [--name=n2, "--advertise=n2:7400"]
    ports: ["127.0.0.1:7482:7480"]
    volumes: ["config:/etc/starling", "n2:/var/lib/starling"]
    depends_on: [n1]
  n3:
    <<: *node
    command: [--name=n3, "--advertise=n3:7400"]
    ports: ["127.0.0.1:7483:7480"]
    volumes: ["config:/etc/starling", "n3:/var/lib/starling"]
    depends_on: [n1]

volumes: { config: {}, n1: {}, n2: {}, n3: {} }
