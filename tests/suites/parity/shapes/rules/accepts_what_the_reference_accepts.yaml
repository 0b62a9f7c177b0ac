# Accept what the reference accepts, and validate only what the call uses.
- name: one address requested twice, as by `podman network reload`
  plugins:
    - type: bridge
      isGateway: true
      runtimeConfig: {ips: [10.1.0.7, 10.1.0.7]}
      ipam: &ipam {type: host-local, subnet: 10.1.0.0/24}

- name: an ingress policy without a bridge
  plugins:
    - {type: ptp, ipam: *ipam}
    - {type: firewall, ingressPolicy: same-bridge}

- name: a gateway of 0.0.0.0
  plugins:
    - {type: bridge, ipam: {type: static, addresses: [{address: 10.1.0.7/24, gateway: 0.0.0.0}]}}

- name: resolvConf is /dev/null
  plugins:
    - {type: bridge, ipam: {type: host-local, subnet: 10.1.0.0/24, resolvConf: /dev/null}}

- name: sbr with table 0
  plugins:
    - {type: bridge, ipam: *ipam}
    - {type: sbr, table: 0}

- name: an address without an interface in prevResult
  before: ip link add port0 up type veth peer name eth0 netns pod
  plugins:
    - type: tuning
      prevResult:
        cniVersion: 1.0.0
        interfaces: [{name: eth0, sandbox: /run/netns/pod}]
        ips: [{address: 10.1.0.7/24, interface: -1}]

- name: the bridge has the gateway's address and a virtual one
  before: lan_bridge; ip address add 192.0.2.250/32 dev cni0
  plugins:
    - type: bridge
      isGateway: true
      ipam: {type: host-local, subnet: 192.0.2.0/24, rangeStart: 192.0.2.200, gateway: 192.0.2.1}

- name: the master has a long alternative name
  before: spare_device; ip link property add dev nic1 altname enx0200000000d1-spare
  plugins:
    - {type: host-device, device: enx0200000000d1-spare}
