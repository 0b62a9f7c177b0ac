- name: the first unused table
  plugins:
    - &bridge {type: bridge, isGateway: true, ipam: {type: host-local, subnet: 10.1.0.0/24}}
    - {type: vrf, vrfname: blue}
- {name: a given table, plugins: [*bridge, {type: vrf, vrfname: blue, table: 42}]}
