#!/bin/sh
# Usage: import.sh EXAMPLE...
# No registry is reachable, so this makes stand-ins from the programs of a machine: for `busybox`, and for the public images that the
# folders of these examples name. Each has the command, the paths and the variables that the example uses of the real image.
set -eu
scripts=$(dirname "$(realpath "$0")")
root=/root/stand-in

# Copies programs with their libraries.
add() {
    for program; do
        path=$(command -v "$program")
        # shellcheck disable=SC2046 # One word for each library.
        cp --parents --dereference --remove-destination "$path" $(ldd "$path" 2>/dev/null | grep -o '/[^ ]*') $root
    done
}

# The options of `docker import` follow the name of the image.
import() {
    name=$1
    shift
    tar -C $root -c . | docker import --change 'ENV PATH=/usr/lib/postgresql/15/bin:/usr/local/bin:/usr/sbin:/usr/bin' "$@" - "$name"
}

images=$(grep -rhE '^(FROM| *image:) ' "$@" | awk '$2 !~ /^shop:/ { print $2 }' | sort -u)
cd / # `cp --archive --parents` fails in other directories.
for image in busybox $images; do
    mkdir -p $root/etc $root/run $root/usr/bin $root/usr/sbin $root/usr/lib $root/usr/lib64 $root/usr/local/bin
    ln -s usr/bin usr/lib usr/lib64 $root
    install -d -m 1777 $root/tmp
    cp /etc/passwd /etc/group $root/etc
    cp /bin/busybox $root/usr/bin
    chroot $root /usr/bin/busybox --install -s /usr/bin
    # The shell of BusyBox would prefer its own commands to the programs on the PATH. BusyBox lacks `install`.
    add sh install
    case $image in
    busybox) import "$image" ;;
    caddy:*)
        add caddy
        import "$image" --change 'ENV XDG_CONFIG_HOME=/config XDG_DATA_HOME=/data' --change 'EXPOSE 80 443 443/udp 2019' \
            --change 'CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"]'
        ;;
    debian:*)
        # Preinstall the packages that the Dockerfiles ask for, and make apt-get a no-op.
        add /usr/lib/postgresql/15/bin/psql keepalived curl
        printf '#!/bin/sh\n' | install /dev/stdin $root/usr/bin/apt-get
        import "$image"
        ;;
    postgres:*)
        add /usr/lib/postgresql/15/bin/postgres /usr/lib/postgresql/15/bin/initdb /usr/lib/postgresql/15/bin/pg_isready setpriv
        cp -a --parents /usr/share/postgresql/15 /usr/share/zoneinfo/UTC /usr/share/zoneinfo/Etc \
            /usr/lib/postgresql/15/lib/plpgsql.so /usr/lib/postgresql/15/lib/dict_snowball.so $root
        install "$scripts/postgres.sh" $root/usr/local/bin
        import "$image" --change 'ENV PGDATA=/var/lib/postgresql/data' --change 'EXPOSE 5432' --change 'STOPSIGNAL SIGINT' \
            --change 'CMD ["postgres.sh"]'
        ;;
    lscr.io/linuxserver/wireguard:*)
        add bash coredns /usr/bin/ip iptables readlink stat wg wg-quick wireguard-go
        cp -a --parents /usr/lib/*/xtables $root
        install "$scripts/wireguard.sh" $root/usr/local/bin
        import "$image" --change 'EXPOSE 51820/udp' --change 'CMD ["wireguard.sh"]'
        ;;
    *) echo "$0 has no stand-in for $image: add one" >&2 && exit 1 ;;
    esac
    rm -r $root
done
