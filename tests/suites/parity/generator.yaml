# The decisions that make a scenario from a seed, in order. `generator.rs` describes the fields. The patterns see the scenario drawn so far as
# compact JSON with sorted keys. A change here gives each seed another scenario, so keep a scenario that has found something in `shapes`.

- choices: [{version: 0.3.1}, {version: 0.4.0}, {version: 1.0.0}, {version: 1.0.0}, {version: 1.1.0}, {version: 1.1.0}]
- {one_in: 4, choices: [{ifname: net1}, {ifname: fifteen-letters}]}
- {one_in: 2, choices: [{args: IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web}]}

# The link.
- choices:
    - plugin: {type: bridge}
    - plugin: {type: bridge, bridge: br0, isGateway: true}
    - plugin: {type: bridge, isDefaultGateway: true}
    - plugin: {type: bridge, isDefaultGateway: true, ipMasq: true}
    - plugin: {type: ptp}
    - plugin: {type: ptp, ipMasq: true}
    - plugin: {type: macvlan, master: up0}
    - plugin: {type: tap}
    - {plugin: {type: host-device}, before: spare_device}
- when: ['"type":"bridge"']
  up_to: 3
  choices:
    - options: {}
    - options: {mtu: 1400}
    - options: {mtu: 9000}
    - options: {mtu: 0}
    - options: {hairpinMode: true}
    - options: {promiscMode: true}
    - options: {forceAddress: true}
    - options: {macspoofchk: true}
    - options: {portIsolation: true}
    - options: {enabledad: true}
    - options: {ipMasqBackend: nftables}
    - options: {vlan: 0, preserveDefaultVlan: false}
    - options: {runtimeConfig: {mac: "02:00:00:00:00:42"}}
    - options: {args: {cni: {mac: "02-00-00-00-00-43"}}}
    - args: MAC=02:00:00:00:00:44;IgnoreUnknown=1
- when: ['"type":"ptp"']
  one_in: 2
  choices: [{options: {mtu: 1400}}, {options: {mtu: 9000}}, {options: {ipMasqBackend: nftables}}]
- when: ['"type":"macvlan"']
  up_to: 3
  choices:
    - options: {master: ""}
    - options: {mode: private}
    - options: {mode: vepa}
    - options: {mode: ""}
    - options: {mtu: 1400}
    - options: {mtu: 9000}
    - options: {bcqueuelen: 2000}
    - options: {mac: "02:00:00:00:00:42"}
    - options: {runtimeConfig: {mac: "02:00:00:00:00:43"}}
- when: ['"type":"tap"']
  up_to: 3
  choices:
    - options: {mtu: 1400}
    - options: {multiQueue: true}
    - options: {owner: 107}
    - options: {group: 107}
    - options: {mac: "02:00:00:00:00:42"}
- when: ['"type":"host-device"']
  choices:
    - options: {device: nic1}
    - {options: {device: nic1}, before: ip link set nic1 alias spare mtu 1400 up}
    - options: {hwaddr: "02:00:00:00:00:D1"}

# Addresses and routes.
- choices:
    - options: {ipam: {type: host-local, subnet: 10.1.0.0/24}}
    - options: {ipam: {type: host-local, subnet: 10.1.0.0/24, rangeStart: 10.1.0.20, gateway: 10.1.0.254}}
    - options: {ipam: {type: host-local, ranges: [[{subnet: 10.1.0.0/24}], [{subnet: "fd01::/64"}]]}}
    - options: {ipam: {type: host-local, ranges: [[{subnet: "fd01::/64"}], [{subnet: 10.1.0.0/24}, {subnet: 10.2.0.0/24}]]}}
    - options: {ipam: {type: host-local, ranges: [[{subnet: "fd01::/64"}]]}}
    - options: {ipam: {type: host-local}, runtimeConfig: {ipRanges: [[{subnet: 10.1.0.0/24}]]}}
    - {options: {ipam: {type: site-ipam, subnet: 10.1.0.0/24}}, before: external_ipam}
    - options: {ipam: {type: static, addresses: [{address: 10.1.0.7/24, gateway: 10.1.0.1}]}}
    - options: {ipam: {type: static, addresses: [{address: 10.1.0.7/24, gateway: 10.1.0.1}, {address: "fd01::7/64", gateway: "fd01::1"}]}}
    - options: {ipam: {type: static, addresses: [{address: 10.1.0.7/24}]}}
    - options: {ipam: {}}
- when: ['10\.1\.0']
  choices:
    - options: {}
    - options: {ipam: {routes: [{dst: 0.0.0.0/0}]}}
    - options: {ipam: {routes: [{dst: 0.0.0.0/0}, {dst: 10.9.0.0/16, gw: 10.1.0.9}]}}
    - options: {ipam: {routes: [{dst: 10.9.0.0/16}, {dst: 10.9.0.0/16}]}}
    - options: {ipam: {routes: [{dst: 10.9.0.0/16, mtu: 1300, advmss: 1200, priority: 50}]}}
    - options: {ipam: {routes: [{dst: 0.0.0.0/0, table: 50}, {dst: 10.9.0.0/16, table: 0}]}}
    - options: {ipam: {routes: [{dst: 10.9.0.0/16, gw: 198.51.100.1}]}}
- when: ['fd01::']
  unless: '"routes"'
  one_in: 2
  choices:
    - options: {ipam: {routes: [{dst: "::/0"}]}}
    - options: {ipam: {routes: [{dst: "fd09::/64", gw: "fd01::9", priority: 50}]}}
- when: ['10\.1\.0', 'host-local']
  one_in: 4
  choices:
    - options: {runtimeConfig: {ips: [10.1.0.77]}}
    - options: {runtimeConfig: {ips: [10.1.0.77/24]}, args: {cni: {ips: [10.1.0.77]}}}
    - options: {args: {cni: {ips: [10.1.0.77, 10.1.0.78]}}}
    - args: IP=10.1.0.77;IgnoreUnknown=1
- one_in: 3
  up_to: 2
  choices:
    - options: {dns: {nameservers: [192.0.2.53], search: [example]}}
    - options: {dns: {domain: ""}}
    - options: {dns: {nameservers: []}}
    - options: {ipam: {resolvConf: /etc/resolv.conf, dns: {nameservers: [192.0.2.54]}}}

# Chained plugins.
- when: ['"type":"(bridge|ptp)"']
  one_in: 2
  choices:
    - plugin: {type: portmap, runtimeConfig: {portMappings: [{hostPort: 8080, containerPort: 80, protocol: tcp}]}}
    - plugin: {type: portmap, runtimeConfig: {portMappings: [{hostPort: 8080, containerPort: 80, protocol: TCP, hostIP: 192.0.2.1}]}}
    - plugin:
        type: portmap
        runtimeConfig: {portMappings: [{hostPort: 8080, containerPort: 80, protocol: tcp}, {hostPort: 8080, containerPort: 53, protocol: udp}]}
    - plugin: {type: portmap}
- when: ['"type":"portmap"']
  one_in: 2
  up_to: 2
  choices:
    - options: {snat: false}
    - options: {masqAll: true}
    - options: {markMasqBit: 5}
    - options: {conditionsV4: ["!", -s, 192.0.2.2]}
    - options: {backend: iptables}
- one_in: 3
  choices:
    - plugin: {type: firewall}
    - plugin: {type: firewall, backend: iptables, iptablesAdminChainName: SITE-ADMIN}
    - plugin: {type: firewall, ingressPolicy: same-bridge}
    - plugin: {type: firewall, ingressPolicy: open}
- when: ['"type":"(bridge|ptp)"']
  one_in: 4
  choices:
    - plugin: {type: bandwidth, ingressRate: 8000000, ingressBurst: 800000}
    - plugin: {type: bandwidth, egressRate: 8000000, egressBurst: 800000}
    - plugin: {type: bandwidth, runtimeConfig: {bandwidth: {ingressRate: 16000000, ingressBurst: 800000, egressRate: 8000000, egressBurst: 800000}}}
    - plugin: {type: bandwidth}
- {one_in: 3, choices: [{plugin: {type: tuning}}]}
- when: ['"type":"tuning"']
  up_to: 3
  choices:
    - options: {mtu: 1300}
    - options: {mac: "02:00:00:00:00:45"}
    - options: {promisc: true}
    - options: {allmulti: true}
    - options: {txQLen: 500}
    - options: {sysctl: {net.core.somaxconn: "500"}}
    - options: {sysctl: {net.ipv4.conf.IFNAME.arp_filter: "1"}}
    - options: {sysctl: {net/ipv4/ping_group_range: "0\t100"}}
    - options: {args: {cni: {mtu: 1350, promisc: false}}}
- one_in: 6
  choices:
    - plugin: {type: sbr}
    - plugin: {type: sbr, table: 50}
    - plugin: {type: sbr, addSourceHints: true}
    - plugin: {type: sbr, gateways: [10.1.0.9]}

# What belongs to others.
- {when: ['"type":"bridge"'], one_in: 2, choices: [{before: foreign_bridge}]}
- when: [foreign_bridge]
  up_to: 3
  choices:
    - before: static_neighbours
    - before: spanning_tree
    - before: ip address add 10.1.0.1/24 dev $BRIDGE
    - before: ip address add 10.1.0.250/32 dev $BRIDGE
    - before: ip address add 198.51.100.1/24 dev $BRIDGE
    - before: ip address add fd77::1/64 dev $BRIDGE nodad
    - before: ip link set $BRIDGE mtu 1480
    - before: foreign_ingress $BRIDGE
- one_in: 2
  up_to: 3
  choices:
    - before: foreign_iptables
    - before: foreign_nftables
    - before: empty_forward_chain
    - before: foreign_routing
    - before: foreign_qdiscs

# Other pods, and what happens while the pod runs.
- when: ['"type":"(bridge|ptp|macvlan)"']
  unless: '"type":"static"|10\.1\.0\.77|hostPort|02.00.00.00.00.4'
  one_in: 2
  choices: [{earlier_pod: []}]
- one_in: 4
  choices:
    - running: vpn_in_pod
    - running: ip -n pod link set $IFNAME alias web
    - running: ip -n pod address add 198.51.100.9/32 dev $IFNAME
    - running: ip -n pod link set $IFNAME txqueuelen 77
    - running: ip -n pod address flush dev $IFNAME

# Connections, if the host is known to route for the pod.
- when: ['"isDefaultGateway":true|"routes":\[\{"dst":"0\.0\.0\.0/0"\}.*"type":"ptp"', '"(subnet|address)":"10\.1\.0']
  unless: 'spanning_tree|"type":"sbr"|vpn_in_pod|flush|"mac":"02:00:00:00:00:45"|"addresses":\[\{"address":"10\.1\.0\.7/24"\}'
  choices: [{connections: [[pod, "192.0.2.2:80"]]}]
- when: ['"connections":\[\[', hostPort]
  choices: [{connections: [[world, "192.0.2.1:8080"], [host, "192.0.2.1:8080"]]}]
