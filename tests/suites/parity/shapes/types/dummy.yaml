- name: both families
  versions: [0.3.1, 1.1.0]
  plugins:
    - {type: dummy, ipam: {type: host-local, ranges: [[{subnet: 10.1.0.0/24}], [{subnet: "fd01::/64"}]]}}
- {name: no IPAM plugin, expect: {rejected: 7}, plugins: [{type: dummy}]}
