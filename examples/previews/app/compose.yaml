# Start a preview on any host: docker compose -p pr-7 up -d
services:
  web:
    image: traefik/whoami:v1.11
    restart: unless-stopped

networks:
  default:
    driver: heddle
    ipam: {driver: heddle}
