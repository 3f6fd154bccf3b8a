# Three members from one secret. See docs/CONTAINERS.md.
#
#   echo "ENGENHO_JOIN_SECRET=$(docker run --rm localhost/engenho:VERSION join-secret generate)" >.env
#   docker compose up --wait
#   docker compose exec -T n1 engenho kubeconfig >kubeconfig
name: engenho

x-settings: &settings
  ENGENHO_JOIN_SECRET: ${ENGENHO_JOIN_SECRET:?put the output of engenho join-secret generate into the file .env}
  ENGENHO_JOIN_PEERS: n1,n2,n3
  # Keep this equal to stop_grace_period.
  ENGENHO_STOP_TIMEOUT: 60s

x-member: &member
  image: ${ENGENHO_IMAGE:-localhost/engenho:0.5.0}
  pull_policy: never
  privileged: true
  # podman's default of 2048 would be the limit of all pods together.
  pids_limit: -1
  restart: unless-stopped
  stop_grace_period: 60s
  # podman ignores the health check of an OCI image.
  healthcheck:
    test: [CMD, engenho, status, --ready]
    interval: 5s
    timeout: 10s
    start_period: 60s

services:
  n1:
    <<: *member
    hostname: n1
    environment:
      <<: *settings
      ENGENHO_SERVER: https://127.0.0.1:6443
    ports: ["127.0.0.1:6443:6443"]
    volumes: ["n1:/var/lib/engenho"]
  n2:
    <<: *member
    hostname: n2
    environment:
      <<: *settings
      ENGENHO_SERVER: https://127.0.0.1:6453
    ports: ["127.0.0.1:6453:6443"]
    volumes: ["n2:/var/lib/engenho"]
  n3:
    <<: *member
    hostname: n3
    environment:
      <<: *settings
      ENGENHO_SERVER: https://127.0.0.1:6463
    ports: ["127.0.0.1:6463:6443"]
    volumes: ["n3:/var/lib/engenho"]

volumes:
  n1:
  n2:
  n3:
