apiVersion: v1
kind: ConfigMap
metadata:
  name: heddle
  namespace: heddle
data:
  # `heddle config init` writes a file that describes all keys. After a change: kubectl -n heddle rollout restart daemonset heddle
  heddle.toml: |
    membership = "kubernetes"
    # "Network" in flannel's net-conf.json, and "IPv6Network" if there is one.
    cluster_cidrs = ["10.244.0.0/16"]
    # flannel's network and bridge: the pods on it keep their addresses and interfaces.
    network = "cbr0"
    bridge = "cni0"
    # flannel's VXLAN devices, which have the VNI 1.
    previous_devices = ["flannel.1", "flannel-v6.1"]
    vni = 2
    # Nodes drop packets without VXLAN from nodes to which they still use flannel.
    routing = "vxlan"
    # flannel does not enforce NetworkPolicies. The migration's last step enables them.
    network_policy = false
    # For the health checks of the DaemonSet. The port must be free on each node.
    http = "127.0.0.1:7948"
