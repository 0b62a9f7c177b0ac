# Configurations like those that container engines write.
- name: podman
  version: 0.4.0
  also_shared: true
  args: IgnoreUnknown=1;K8S_POD_NAME=web
  plugins:
    - type: bridge
      bridge: cni-podman0
      isGateway: true
      ipMasq: true
      hairpinMode: true
      ipam: {type: host-local, routes: [{dst: 0.0.0.0/0}], ranges: [[{subnet: 10.88.0.0/16, gateway: 10.88.0.1}]]}
    - &portmap
      type: portmap
      capabilities: {portMappings: true}
      runtimeConfig:
        portMappings:
          - {hostPort: 8080, containerPort: 80, protocol: tcp}
          - {hostPort: 5353, containerPort: 53, protocol: udp, hostIP: ""}
    - {type: firewall, backend: ""}
    - {type: tuning}
  connections:
    - [pod, "192.0.2.2:80"]
    - [world, "192.0.2.1:8080"]
    - [host, "192.0.2.1:8080"]
    - [host, "127.0.0.1:8080"]

- name: podman with IPv6, a static address and a static MAC
  version: 0.4.0
  args: IgnoreUnknown=1;K8S_POD_NAME=web;MAC=02:00:00:00:00:42
  plugins:
    - type: bridge
      bridge: cni-podman1
      isGateway: true
      ipMasq: true
      hairpinMode: true
      runtimeConfig: {ips: [10.89.0.7, "fd89::7"]}
      ipam:
        type: host-local
        routes: [{dst: 0.0.0.0/0}, {dst: "::/0"}]
        ranges: [[{subnet: 10.89.0.0/24, gateway: 10.89.0.1}], [{subnet: "fd89::/64", gateway: "fd89::1"}]]
    - *portmap
    - {type: firewall, backend: ""}
    - {type: tuning}
  connections: [[pod, "[2001:db8::2]:80"], [world, "[2001:db8::1]:8080"], [world, "192.0.2.1:8080"]]

- name: podman with a macvlan network
  version: 0.4.0
  plugins:
    - type: macvlan
      master: up0
      ipam: {type: host-local, routes: [{dst: 0.0.0.0/0}], ranges: [[{subnet: 192.0.2.0/24, rangeStart: 192.0.2.200, gateway: 192.0.2.2}]]}
  connections: [[pod, "192.0.2.2:80"]]

- name: nerdctl
  also_shared: true
  args: IgnoreUnknown=1;NERDCTL_CNI_DHCP_HOSTNAME=web
  plugins:
    - type: bridge
      bridge: nerdctl0
      isGateway: true
      ipMasq: true
      hairpinMode: true
      ipam: {type: host-local, routes: [{dst: 0.0.0.0/0}], ranges: [[{subnet: 10.4.0.0/24, gateway: 10.4.0.1}]]}
    - {type: portmap, runtimeConfig: {portMappings: [{HostPort: 8080, ContainerPort: 80, Protocol: tcp, HostIP: 0.0.0.0}]}}
    - {type: firewall, ingressPolicy: same-bridge}
    - {type: tuning}
  earlier_pod: [{}, {runtimeConfig: {portMappings: []}}]
  connections: [[pod, "192.0.2.2:80"], [world, "192.0.2.1:8080"], [earlier, "10.4.0.3:80"]]

- name: Nomad
  version: 0.4.0
  also_shared: true
  args: IgnoreUnknown=true;NOMAD_JOB_ID=web
  plugins:
    - {type: loopback}
    - type: bridge
      bridge: nomad
      ipMasq: true
      isGateway: true
      forceAddress: true
      hairpinMode: false
      ipam: {type: host-local, ranges: [[{subnet: 10.26.64.0/20}]], routes: [{dst: 0.0.0.0/0}]}
    - {type: firewall, backend: iptables, iptablesAdminChainName: NOMAD-ADMIN}
    - {type: portmap, snat: true, runtimeConfig: {portMappings: [{hostPort: 8080, containerPort: 80, protocol: tcp, hostIP: 192.0.2.1}]}}
  connections: [[pod, "192.0.2.2:80"], [world, "192.0.2.1:8080"], [host, "192.0.2.1:8080"]]

- name: a host with Docker, whose FORWARD policy is DROP
  before: iptables -P FORWARD DROP
  plugins:
    - {type: bridge, isDefaultGateway: true, ipMasq: true, ipam: {type: host-local, subnet: 10.1.0.0/24}}
    - {type: firewall}
  connections: [[pod, "192.0.2.2:80"]]
