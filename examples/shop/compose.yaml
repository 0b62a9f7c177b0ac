# The same file on each host. Start each service where you want it; deploy.sh starts `app`.
name: shop

services:
  proxy:
    image: caddy:2.11.2
    restart: unless-stopped
    ports: ["80:80", "443:443"]
    volumes: ["./caddy:/etc/caddy:ro", "certificates:/data"]
    networks: [public]

  app:
    image: shop:current # deploy.sh sets this tag.
    pull_policy: never
    restart: unless-stopped
    labels:
      # The container has this name, on all hosts, only while it is healthy.
      heddle.dev/healthy-name: shop-live
    healthcheck:
      test: ["CMD", "busybox", "wget", "-qO", "/dev/null", "http://127.0.0.1:8000/"]
      interval: 2s
      retries: 2
      start_period: 1m
    environment:
      PGHOST: db
      PGUSER: shop
      PGPASSWORD: ${DB_PASSWORD:?set it in the file .env}
    volumes: ["/etc/hostname:/etc/docker-host:ro"] # Only to show which host has answered.
    networks: [public, back]

  db:
    image: postgres:17.11
    restart: unless-stopped
    healthcheck:
      test: ["CMD", "pg_isready", "--host", "127.0.0.1", "--username", "shop"]
      interval: 5s
      start_period: 1m
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD:?set it in the file .env}
    volumes: ["data:/var/lib/postgresql/data"]
    networks: [back]

  # Optional: moves one address of the LAN to a host whose proxy answers.
  keepalived:
    image: shop:keepalived # Built from the directory keepalived.
    pull_policy: never
    restart: unless-stopped
    network_mode: host
    cap_add: [NET_ADMIN]

networks:
  public:
    name: public # Without the project's prefix, because other projects may join it.
    driver: heddle
    ipam: {driver: heddle}
  back:
    driver: heddle
    ipam: {driver: heddle}
    internal: true
    driver_opts: {ports: "5432"}

volumes:
  certificates:
  data:
