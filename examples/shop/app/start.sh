#!/bin/sh
# Like many applications, this one opens its port before it is ready: it needs four more seconds.
trap exit TERM
rm -f /tmp/ready
busybox httpd -f -p 8000 -h /www &
sleep 4
touch /tmp/ready
wait
