# What the reference lets two pods share, Heddle does too. See also the case `macs_differ_between_hosts`.
- name: one host port under disjoint conditions
  plugins:
    - &bridge {type: bridge, isDefaultGateway: true, ipam: {type: host-local, subnet: 10.1.0.0/24}}
    - type: portmap
      conditionsV4: [-s, 192.0.2.2]
      runtimeConfig: {portMappings: [{hostPort: 8080, containerPort: 80, protocol: tcp}]}
  earlier_pod: [{}, {conditionsV4: [-s, 192.0.2.1]}]
  connections: [[world, "192.0.2.1:8080"], [host, "192.0.2.1:8080"]]

- name: one host port on two addresses
  before: ip address add 192.0.2.9/24 dev up0
  plugins:
    - *bridge
    - {type: portmap, runtimeConfig: {portMappings: [{hostIP: 192.0.2.1, hostPort: 8080, containerPort: 80, protocol: tcp}]}}
  earlier_pod: [{}, {runtimeConfig: {portMappings: [{hostIP: 192.0.2.9, hostPort: 8080, containerPort: 80, protocol: tcp}]}}]
  connections: [[world, "192.0.2.1:8080"], [world, "192.0.2.9:8080"]]

- name: one address in two networks without a gateway
  plugins:
    - {type: bridge, macspoofchk: true, ipam: {type: host-local, subnet: 10.1.0.0/24}}
  earlier_pod: [{name: other, bridge: cni1}]

- name: one MAC in two networks
  plugins:
    - {type: bridge, macspoofchk: true, runtimeConfig: {mac: "02:00:00:00:00:42"}}
  earlier_pod: [{name: other, bridge: cni1}]
