# Generated from conf/kubernetes/base/config.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: heddle
  namespace: heddle
data:
  # `heddle config init` writes a file that describes all keys. After a change: kubectl -n heddle rollout restart daemonset heddle
  heddle.toml: |
    membership = "kubernetes"
    # The value of --cluster-cidr of kube-controller-manager. The daemon discovers ranges that are missing here.
    cluster_cidrs = []
    # Enforce NetworkPolicies.
    network_policy = true
    # For the health checks of the DaemonSet. The port must be free on each node.
    http = "127.0.0.1:7948"
