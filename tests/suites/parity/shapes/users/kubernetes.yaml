# Configurations like those of Kubernetes nodes.
- name: CRI-O
  also_shared: true
  args: &args IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web;K8S_POD_INFRA_CONTAINER_ID=pod-4f2a9c;K8S_POD_UID=1
  plugins:
    - type: bridge
      isGateway: true
      ipMasq: true
      hairpinMode: true
      ipam: {type: host-local, routes: [{dst: 0.0.0.0/0}, {dst: "::/0"}], ranges: [[{subnet: 10.85.0.0/16}], [{subnet: "fd85::/64"}]]}
  earlier_pod: []
  connections: [[pod, "192.0.2.2:80"], [pod, "[2001:db8::2]:80"], [pod, "10.85.0.2:80"], [pod, "10.85.0.1:80"]]

- name: kubenet
  version: 0.3.1
  also_shared: true
  args: *args
  plugins:
    - type: bridge
      bridge: cbr0
      mtu: 1460
      addIf: eth0
      isGateway: true
      ipMasq: false
      promiscMode: true
      ipam: {type: host-local, ranges: [[{subnet: 10.244.1.0/24}]], routes: [{dst: 0.0.0.0/0}]}
    - &portmap {type: portmap, runtimeConfig: {portMappings: [{HostPort: 8080, ContainerPort: 80, Protocol: tcp, HostIP: ""}]}}
  connections: &connections [[pod, "192.0.2.2:80"], [world, "192.0.2.1:8080"], [host, "127.0.0.1:8080"]]

- name: kind
  version: 0.3.1
  also_shared: true
  args: *args
  plugins:
    - type: ptp
      ipMasq: false
      mtu: 1500
      ipam: {type: host-local, dataDir: /var/lib/cni/networks/state, routes: [{dst: 0.0.0.0/0}], ranges: [[{subnet: 10.244.0.0/24}]]}
    - *portmap
  connections: *connections

- name: what flannel delegates, with kubelet's bandwidth limits
  versions: [0.3.1, 1.0.0]
  also_shared: true
  args: *args
  plugins:
    - type: bridge
      mtu: 1450
      hairpinMode: true
      ipMasq: false
      isGateway: true
      isDefaultGateway: true
      ipam: {type: host-local, ranges: [[{subnet: 10.244.1.0/24}]], routes: [{dst: 10.244.0.0/16}]}
    - *portmap
    - type: bandwidth
      runtimeConfig: {bandwidth: {IngressRate: 10000000, IngressBurst: 2147483647, EgressRate: 20000000, EgressBurst: 2147483647}}
  connections: *connections

- name: containerd's template, with the pod CIDR at run time
  args: *args
  plugins:
    - type: ptp
      mtu: 1460
      runtimeConfig: {ipRanges: [[{subnet: 10.64.1.0/24}]]}
      ipam: {type: host-local, routes: [{dst: 0.0.0.0/0}]}
    - *portmap
  connections: *connections
