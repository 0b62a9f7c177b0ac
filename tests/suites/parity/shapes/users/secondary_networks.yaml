# Configurations like those that Multus delegates for a pod's second interface.
- name: KubeVirt on the host's bridge
  versions: [0.3.1, 1.0.0]
  ifname: pod16477688c0e
  before: lan_bridge; static_neighbours; foreign_nftables
  plugins:
    - {type: bridge, bridge: br1, macspoofchk: true, disableContainerInterface: true, ipam: {}, runtimeConfig: {mac: "02:00:00:00:00:42"}}

- name: KubeVirt with a tap device on a bridge in the pod
  ifname: tap0
  before: ip -n pod link add k6t-eth0 address 02:00:00:00:00:43 up type bridge
  plugins:
    - {type: tap, multiQueue: true, owner: 107, group: 107, bridge: k6t-eth0}

- name: macvlan with a static address and MAC, and source-based routing
  version: 0.3.1
  ifname: net1
  also_shared: true
  before: &primary >-
    ip link add primary0 up type veth peer name eth0 netns pod; ip -n pod link set eth0 up;
    ip -n pod address add 10.244.0.5/24 dev eth0; ip -n pod route add default via 10.244.0.1
  plugins:
    - type: macvlan
      master: up0
      mode: bridge
      runtimeConfig: {ips: [192.0.2.50/24]}
      ipam: {type: static, routes: [{dst: 198.51.100.0/24, gw: 192.0.2.2}]}
    - {type: tuning, runtimeConfig: {mac: "02:00:00:00:00:42"}, sysctl: {net.ipv4.conf.IFNAME.arp_filter: "1"}}
    - {type: sbr}

- name: macvlan with an external IPAM plugin, such as Whereabouts
  ifname: net1
  before: external_ipam
  plugins:
    - {type: macvlan, master: up0, ipam: {type: site-ipam, subnet: 192.0.2.0/24, rangeStart: 192.0.2.200}}
  earlier_pod: []
  connections: [[pod, "192.0.2.2:80"], [pod, "192.0.2.200:80"]]

- name: macvlan on the pod's first interface
  ifname: net1
  before: *primary
  plugins:
    - {type: macvlan, master: eth0, linkInContainer: true, ipam: {type: static, addresses: [{address: 10.5.0.7/24}]}}

- name: a whole interface
  ifname: net1
  also_shared: true
  before: spare_device
  plugins:
    - {type: host-device, device: nic1, ipam: {type: host-local, subnet: 10.5.0.0/24}}
    - {type: tuning, mtu: 9000, promisc: true}
