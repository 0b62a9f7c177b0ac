name: wireguard

services:
  server:
    image: lscr.io/linuxserver/wireguard:1.0.20250521
    restart: unless-stopped
    cap_add: [NET_ADMIN]
    sysctls: {net.ipv4.ip_forward: 1}
    ports: ["51820:51820/udp"]
    volumes: ["./config:/config"] # The image keeps all keys there.
    environment:
      SERVERURL: ${SERVER:?set it in the file .env to the name or address at which clients reach this host}
      # The clients, separated by commas. A name has only letters and digits.
      PEERS: ${CLIENTS:-laptop}
      # Clients ask the server for names, and the server asks Heddle.
      PEERDNS: 10.13.13.1, heddle.internal
      # The server forwards only to the containers' range.
      CLUSTER_CIDR: ${CLUSTER_CIDR:-10.32.0.0/12}
      # Clients send only this through the tunnel: the server's address and the containers' range.
      ALLOWEDIPS: 10.13.13.1/32, ${CLUSTER_CIDR:-10.32.0.0/12}
      LOG_CONFS: "false" # Keeps the clients' keys out of the log.
    healthcheck:
      test: ["CMD", "wg", "show", "wg0", "listen-port"]
      interval: 5s
      start_period: 1m
    # Clients reach the containers of these networks, on all hosts.
    networks: [office]

networks:
  office:
    external: true
