# The reference's CHECK of bridge doesn't find the gateway in the VRF's table.
- name: the first unused table
  expect: damaged
  plugins:
    - &bridge {type: bridge, isGateway: true, ipam: {type: host-local, subnet: 10.1.0.0/24}}
    - {type: vrf, vrfname: blue}
- {name: a given table, expect: damaged, plugins: [*bridge, {type: vrf, vrfname: blue, table: 42}]}
