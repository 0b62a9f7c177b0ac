# Never rewrite or delete what Heddle did not create, even with the same value.
- name: static neighbours on the host's bridge
  before: lan_bridge; static_neighbours
  plugins:
    - {type: bridge, ipam: {type: host-local, subnet: 192.0.2.0/24, rangeStart: 192.0.2.200}}

- name: forceAddress on a bridge that has the gateway's address and a virtual one
  before: lan_bridge; ip address add 192.0.2.250/32 dev cni0
  plugins:
    - type: bridge
      isGateway: true
      forceAddress: true
      ipam: {type: host-local, subnet: 192.0.2.0/24, rangeStart: 192.0.2.200, gateway: 192.0.2.1}

- name: another plugin's ingress qdisc, and a limit for the other direction
  plugins:
    - &bridge {type: bridge, isGateway: true, ipam: {type: host-local, subnet: 10.1.0.0/24}}
    - {script: foreign_ingress "$(host_end)"}
    - {type: bandwidth, ingressRate: 8000000, ingressBurst: 800000}

- name: the administrator's empty FORWARD chain
  before: empty_forward_chain
  plugins: [*bridge, {type: firewall}]

- name: another plugin's routing rule for the pod's address
  plugins:
    - *bridge
    - {script: ip -n pod rule add priority 400 from 10.1.0.2 table 7}
    - {type: sbr, table: 50}
