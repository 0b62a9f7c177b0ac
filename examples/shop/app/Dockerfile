# A tiny web application that stands for yours.
FROM debian:12.15-slim
RUN apt-get update && apt-get install -y --no-install-recommends busybox postgresql-client
COPY . /app/
RUN install -D -m 755 /app/page.sh /www/cgi-bin/index.cgi && chmod -R a+rX /app
ARG VERSION=1
ENV VERSION=$VERSION
USER nobody
CMD ["sh", "/app/start.sh"]
