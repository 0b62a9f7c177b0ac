#!/bin/sh
# The first process of a machine, in its new namespaces: becomes systemd, as the systemd Container Interface describes it.
# Usage: boot.sh SYSTEM DISK NAME: the unchanged files of the system, the directory for its changes, and the host name.
set -eu
mkdir -p "$2/changes" "$2/work" "$2/root"
mount -t overlay -o "lowerdir=$1,upperdir=$2/changes,workdir=$2/work" root "$2/root"
cd "$2/root"
echo "$3" >etc/hostname
echo "127.0.0.1 localhost $3" >etc/hosts

# If the lab has set HEDDLE_TRUSTED_NETWORKS, pass it on to services, SSH logins and sudo.
trust=${HEDDLE_TRUSTED_NETWORKS:+HEDDLE_TRUSTED_NETWORKS=$HEDDLE_TRUSTED_NETWORKS}
mkdir -p etc/systemd/system.conf.d
printf '[Manager]\nDefaultEnvironment=%s\n' "$trust" >etc/systemd/system.conf.d/lab.conf
echo "$trust" >etc/environment
echo 'Defaults env_file=/etc/environment' >etc/sudoers.d/lab

# Only the settings of the network namespace are writable, and no device of the host exists.
mount -t proc proc proc
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup sys/fs/cgroup
mount -t tmpfs -o mode=755 dev dev
for device in null zero full random urandom tty; do cp -a /dev/$device dev; done
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

pivot_root . . # The old root is now mounted on top of the new one.
umount -l .
mount --make-rshared /
exec setpriv --bounding-set=-sys_module,-sys_rawio,-sys_time,-syslog,-wake_alarm,-audit_control,-audit_read \
    env -i container=heddle-lab /lib/systemd/systemd
