#!/bin/sh
# Answers each request. Only /visits/ uses the database.
respond() {
    printf 'Status: %s\r\nContent-Type: text/plain\r\n\r\n%s\n' "$1" "$2"
    exit
}

[ -e /tmp/ready ] || respond "503 Service Unavailable" "starting"
[ "$REQUEST_URI" = /visits/ ] || respond "200 OK" "shop $VERSION on $(cat /etc/docker-host)"

count=$(PGCONNECT_TIMEOUT=3 psql --quiet --tuples-only --no-align --command '
    SET client_min_messages = warning;
    CREATE TABLE IF NOT EXISTS visits (id serial);
    INSERT INTO visits DEFAULT VALUES RETURNING id') || respond "503 Service Unavailable" "no database"
respond "200 OK" "visit $count"
