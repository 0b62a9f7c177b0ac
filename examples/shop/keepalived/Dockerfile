FROM debian:12.15-slim
RUN apt-get update && apt-get install -y --no-install-recommends keepalived curl
COPY keepalived.conf /etc/keepalived/
# A killed container keeps its PID files, and keepalived would take them for a running instance.
CMD ["sh", "-c", "rm -f /run/*.pid; exec keepalived --dont-fork --log-console --vrrp"]
