#!/bin/sh
# Usage: sudo ./deploy.sh IMAGE
# Starts IMAGE as this host's replica of `app`. The old replica serves until the new one is healthy.
set -eu
cd "$(dirname "$0")"
PATH=$PATH:/usr/local/bin # On RHEL, sudo leaves out the directory of heddle.
image=${1:?usage: deploy.sh IMAGE}

# As in compose.yaml.
service=app tag=shop:current name=shop-live network=public
# In seconds: the time for a replica to become healthy, and for the old one to finish its requests.
start_time=${START_TIME:-60} drain_time=${DRAIN_TIME:-3}

# Compose also lists the one-off containers of `docker compose run`, which are not replicas.
replicas() {
    ids=$(docker compose ps --all --quiet "$service") || return
    for id in $ids; do
        docker ps --all --filter "id=$id" --filter label=com.docker.compose.oneoff=False --format '{{.Names}}'
    done
}

# Whether a container is healthy, and Heddle's DNS lists it under the name.
is_live() {
    [ "$(docker inspect --format '{{.State.Health.Status}}' "$1")" = healthy ] || return 1
    address=$(docker inspect --format "{{(index .NetworkSettings.Networks \"$network\").IPAddress}}" "$1")
    heddle names | grep -q "^$name\.$network  *$address .* active"
}

wait_until_live() {
    deadline=$(($(date +%s) + start_time))
    until is_live "$1"; do
        [ "$(date +%s)" -lt "$deadline" ] || return 1
        sleep 1
    done
}

# Removes the new replica, and restores the tag.
give_up() {
    replicas | grep -vxF "$old" | xargs -r docker rm --force >/dev/null
    [ -z "$old" ] || docker tag "$(docker inspect --format '{{.Image}}' "$old")" "$tag"
    echo "$image was not deployed: $1" >&2
    exit 1
}

old=$(replicas)
count=$(echo "$old" | wc -w)
if [ "$count" -gt 1 ]; then
    echo "this host has $count replicas of $service: remove all but one with \`docker rm --force\`" >&2
    exit 1
fi

docker tag "$image" "$tag"
docker compose --progress quiet up --detach --no-deps --no-recreate --scale "$service=$((count + 1))" "$service" ||
    give_up "it does not start"
new=$(replicas | grep -vxF "$old")
if ! wait_until_live "$new"; then
    docker logs --tail 20 "$new" >&2
    give_up "after $start_time seconds, it is not healthy or lacks the name $name"
fi
echo "$new is healthy"

if [ -n "$old" ]; then
    if is_live "$old"; then
        heddle names remove "$name" "$old"
        sleep "$drain_time"
    fi
    docker stop "$old" >/dev/null
    docker rm "$old" >/dev/null
fi
echo "deployed $image"
