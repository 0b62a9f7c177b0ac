- name: two pods in the LAN
  also_shared: true
  plugins:
    - {type: ipvlan, master: up0, ipam: &ipam {type: host-local, subnet: 192.0.2.0/24, rangeStart: 192.0.2.200}}
  earlier_pod: []
  connections: [[pod, "192.0.2.2:80"], [pod, "192.0.2.200:80"]]
- {name: layer 3, plugins: [{type: ipvlan, master: up0, mode: l3, mtu: 1400, ipam: *ipam}]}
