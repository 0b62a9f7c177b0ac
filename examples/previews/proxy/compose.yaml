# Start this once, on the host that the previews' domain points to.
name: proxy

services:
  proxy:
    image: nginx:1.29
    restart: unless-stopped
    network_mode: host
    volumes: ["./previews.conf:/etc/nginx/conf.d/default.conf:ro"]
