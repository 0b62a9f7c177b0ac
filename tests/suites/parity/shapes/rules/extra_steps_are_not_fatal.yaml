# A probe, backup, lock, time limit or inferred default must not fail a call that would otherwise work.
- name: a bridge with STP, whose new port forwards after 30 seconds
  before: lan_bridge; spanning_tree
  plugins:
    - {type: bridge, ipam: {type: host-local, subnet: 192.0.2.0/24, rangeStart: 192.0.2.200}}

- name: the default route leads to lo
  before: ip route replace default dev lo; ip -6 route del default
  plugins:
    - {type: bridge, isGateway: true, ipam: {type: host-local, subnet: 10.1.0.0/24}}

- name: IPv6 pods on a host whose uplink has an MTU below 1280
  before: ip link set up0 mtu 1200
  plugins:
    - {type: bridge, isGateway: true, ipam: {type: host-local, subnet: "fd01::/64"}}

- name: the directory for locks cannot be written
  before: mkdir /run/heddle-cni; mount -t tmpfs -o ro none /run/heddle-cni
  plugins:
    - {type: bridge, isGateway: true, ipMasq: true, ipam: {type: host-local, subnet: 10.1.0.0/24}}
    - {type: portmap, runtimeConfig: {portMappings: [{hostPort: 8080, containerPort: 80, protocol: tcp}]}}
    - {type: firewall}
