# CHECK fails for damage, not for changes that a later plugin or the workload may make.
- name: a smaller MTU from tuning, after bridge
  version: 0.4.0
  plugins:
    - {type: bridge, mtu: 1500, isGateway: true, ipam: &ipam {type: host-local, subnet: 10.1.0.0/24, routes: [{dst: 0.0.0.0/0}]}}
    - &tuning {type: tuning, mtu: 1400}

- name: a smaller MTU from tuning, after ptp
  version: 0.4.0
  plugins: [{type: ptp, mtu: 1500, ipam: *ipam}, *tuning]

- name: a smaller MTU from tuning, after macvlan
  version: 0.4.0
  plugins: [{type: macvlan, master: up0, mtu: 1500, ipam: *ipam}, *tuning]

- name: a VPN's default route
  plugins: [&bridge {type: bridge, isGateway: true, ipam: *ipam}]
  running: vpn_in_pod

- name: changed aliases
  plugins: [*bridge]
  running: ip -n pod link set eth0 alias web; ip link set "$(host_end)" alias web

- name: a route with table 0
  version: 1.1.0
  plugins:
    - {type: bridge, isGateway: true, ipam: {type: host-local, subnet: 10.1.0.0/24, routes: [{dst: 10.9.0.0/16, table: 0}]}}

- name: a macvlan on a macvlan
  before: ip link add lower0 link up0 up type macvlan mode bridge
  plugins: [{type: macvlan, master: lower0, ipam: *ipam}]

- {name: a lost address, expect: damaged, plugins: [*bridge], running: ip -n pod address flush dev eth0}
- {name: a lost route, expect: damaged, plugins: [*bridge], running: ip -n pod route delete default}
- {name: a lost interface, expect: damaged, plugins: [*bridge], running: ip -n pod link delete eth0}
- {name: a lost bridge, expect: damaged, plugins: [*bridge], running: ip link delete cni0}
- {name: a port outside the bridge, expect: damaged, plugins: [*bridge], running: 'ip link set "$(host_end)" nomaster'}
- {name: another MAC, expect: damaged, plugins: [*bridge], running: "ip -n pod link set eth0 address 02:00:00:00:00:77"}
- {name: a lost lease, expect: damaged, plugins: [*bridge], running: rm /var/lib/cni/networks/lab/10.1.0.2}
