- name: each result format
  versions: [0.1.0, 0.2.0, 0.3.0, 0.3.1, 0.4.0, 1.0.0, 1.1.0]
  plugins:
    - {type: bridge, isDefaultGateway: true, ipam: &dual {type: host-local, ranges: [[{subnet: 10.1.0.0/24}], [{subnet: "fd01::/64"}]]}}

- {name: no IPAM plugin, versions: [0.3.0, 1.1.0], plugins: [{type: bridge}]}
- {name: no IPAM plugin in a format that requires an address, version: 0.2.0, expect: {rejected: 999}, plugins: [{type: bridge}]}

- name: masquerading applies only outside the subnet
  plugins: [{type: bridge, isDefaultGateway: true, ipMasq: true, ipam: &ipam {type: host-local, subnet: 10.1.0.0/24}}]
  earlier_pod: []
  connections: [[pod, "192.0.2.2:80"], [pod, "10.1.0.2:80"], [pod, "10.1.0.1:80"]]

# Existing bridges.
- name: the gateway's address
  before: foreign_bridge; ip address add 10.1.0.1/24 dev cni0
  plugins: [&gateway {type: bridge, isGateway: true, ipam: *ipam}]
- name: another address
  before: &other foreign_bridge; ip address add 10.1.0.254/24 dev cni0
  expect: {rejected: 7}
  plugins: [*gateway]
- name: another address, with forceAddress
  before: *other
  plugins: [{type: bridge, isGateway: true, forceAddress: true, ipam: *ipam}]
- name: another IPv6 subnet
  before: foreign_bridge; ip address add fd99::1/64 dev cni0 nodad
  plugins: [{type: bridge, isGateway: true, ipam: *dual}]
- name: an overlapping IPv6 subnet
  before: foreign_bridge; ip address add fd01::9/60 dev cni0 nodad
  expect: {rejected: 7}
  plugins: [{type: bridge, isGateway: true, ipam: *dual}]
- {name: promiscuous mode, before: ip link add cni0 type bridge, plugins: [{type: bridge, promiscMode: true, ipam: *ipam}]}
- {name: not a bridge, before: ip link add cni0 type veth peer name other, expect: &invalid {rejected: 7}, plugins: [*gateway]}

# Invalid configurations.
- {expect: *invalid, plugins: [{type: bridge, hairpinMode: true, promiscMode: true}]}
- {expect: *invalid, plugins: [{type: bridge, vlan: 5000}]}
- {expect: *invalid, plugins: [{type: bridge, vlan: -1}]}
- {expect: *invalid, plugins: [{type: bridge, bridge: lo}]}
- {expect: *invalid, plugins: [{type: bridge, isGateway: "true"}]}
- {expect: *invalid, plugins: [{type: bridge, ipam: {type: nothing-of-the-kind}}]}
- {expect: *invalid, plugins: [{type: bridge, ipam: {type: host-local, subnet: 10.1.0.1/24}}]}
- {expect: *invalid, plugins: [{type: bridge, ipam: {type: host-local, subnet: 10.1.0.0/31}}]}
- {expect: *invalid, plugins: [{type: bridge, ipam: {type: host-local, subnet: 10.1.0.0/24, routes: [{dst: nowhere}]}}]}
- {expect: *invalid, plugins: [{type: bridge, args: {cni: {mac: "02:00"}}}]}
- {expect: *invalid, plugins: [{type: bridge, runtimeConfig: {mac: two}}]}
