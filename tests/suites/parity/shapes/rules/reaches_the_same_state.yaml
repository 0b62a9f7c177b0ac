# A call that succeeds reaches the reference's final state.
- name: an empty DNS domain leaves the IPAM plugin's servers
  plugins:
    - type: bridge
      dns: {domain: ""}
      ipam: {type: static, addresses: [{address: 10.1.0.7/24}], dns: {nameservers: [192.0.2.53]}}

- name: isDefaultGateway while the IPAM plugin has a default route for another table
  version: 1.1.0
  expect: anything # The reference's CHECK ignores other tables.
  plugins:
    - {type: bridge, isDefaultGateway: true, ipam: {type: host-local, subnet: 10.1.0.0/24, routes: [{dst: 0.0.0.0/0, table: 50}]}}

- name: a rule that the administrator adds to CNI-ADMIN applies to a running pod
  plugins:
    - {type: bridge, isDefaultGateway: true, ipam: &ipam {type: host-local, subnet: 10.1.0.0/24}}
    - {type: firewall}
  running: iptables -A CNI-ADMIN -p tcp -d 192.0.2.2 -j REJECT --reject-with tcp-reset
  connections: [[pod, "192.0.2.2:80"]]

- name: the administrator's NAT rule and a host port have the same port
  plugins:
    - {type: bridge, isDefaultGateway: true, ipam: *ipam}
    - {type: portmap, runtimeConfig: {portMappings: [{hostPort: 8080, containerPort: 80, protocol: tcp}]}}
  before: iptables -t nat -A PREROUTING -p tcp --dport 8080 -j REDIRECT --to-ports 80
  connections: [[world, "192.0.2.1:8080"]]

- name: a tap device with addresses
  plugins:
    - {type: tap, mac: "02:00:00:00:00:42", mtu: 1400, ipam: *ipam}
    - {type: firewall}
