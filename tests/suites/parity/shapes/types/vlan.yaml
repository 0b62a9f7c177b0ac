- name: a VLAN of the uplink
  also_shared: true
  plugins:
    - {type: vlan, master: up0, vlanId: 5, mtu: 1400, ipam: &ipam {type: host-local, subnet: 10.1.0.0/24}}
- {name: an id out of range, expect: {rejected: 7}, plugins: [{type: vlan, master: up0, vlanId: 4095, ipam: *ipam}]}
