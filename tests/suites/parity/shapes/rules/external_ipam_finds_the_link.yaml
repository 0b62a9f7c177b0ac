# An external IPAM plugin finds the interface in the pod and connected at ADD, and dhcp also at DEL.
- name: dhcp on the host's bridge
  dhcp: leases
  before: lan_bridge
  plugins:
    - {type: bridge, ipam: {type: dhcp}}
  connections: [[pod, "192.0.2.2:80"]]

- name: dhcp on a whole interface
  dhcp: releases
  before: >-
    spare_device; ip -n world address flush eth0; ip -n world link set eth0 down; ip -n world link set eth0 name unused;
    ip -n world link set nic1 down; ip -n world link set nic1 name eth0 up; ip -n world address add 192.0.2.2/24 dev eth0
  plugins:
    - {type: host-device, device: nic1, ipam: {type: dhcp}}
  connections: [[pod, "192.0.2.2:80"]]

- name: dhcp on a macvlan, as `podman network create -d macvlan` writes it
  dhcp: releases
  version: 0.4.0
  plugins:
    - {type: macvlan, master: up0, ipam: {type: dhcp}, capabilities: {ips: true}}
  connections: [[pod, "192.0.2.2:80"]]
