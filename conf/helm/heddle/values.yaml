# The defaults render the same objects as conf/kubernetes/base. distributions/ contains values for other distributions.
# Upgrade with --reset-then-reuse-values, and undo a value with `--set KEY=null`. --reuse-values would keep an older chart's defaults.

# For `condition: heddle.enabled` in a chart that depends on this one.
enabled: true

# The image with the daemon and the plugins, such as registry.example.org/heddle:TAG. If empty, the chart's appVersion selects it.
image: ""
imagePullPolicy: IfNotPresent
# Image pull secrets in the heddle namespace, for example [{name: registry}].
imagePullSecrets: []

# The value of kube-controller-manager's --cluster-cidr, for example [10.244.0.0/16, "fd00:10:244::/56"].
# The daemon discovers missing ranges, except with config.encryption=required, where an empty list means 10.244.0.0/16.
clusterCidrs: []

# The container runtime's CNI directories on the nodes.
directories:
  plugins: /opt/cni/bin
  configuration: /etc/cni/net.d

# Enforce NetworkPolicies.
networkPolicy: true
# Addresses of the resolvers to trust for domainNames. If empty, the cluster's DNS Service and NodeLocal DNSCache are trusted.
trustedResolvers: []

# `heddle flows` always shows refused connections.
flows:
  # Also record allowed connections, and keep both across restarts. Each node then watches all pods of the cluster.
  history: false
  # The nflog group on which the kernel reports connections. No other program on the nodes may use it.
  logGroup: 4839

# Implement Services, replacing kube-proxy.
services:
  enabled: false
  # externalIPs are served only in these ranges, such as [192.0.2.0/24]. They may include node addresses.
  externalIPRanges: []
  # NodePorts are served on each node's addresses in these ranges, such as [0.0.0.0/0, "::/0"]. [] means the Node object's addresses.
  nodePortAddresses: []
  # The [conntrack] table of heddle.toml, such as {min: 262144}.
  conntrack: {}

# The URLs of the API servers, for example ["https://192.0.2.10:6443", "https://192.0.2.11:6443"].
# Required without kube-proxy, because a node cannot reach their ClusterIP until the daemon is running.
apiServers: []

# Addresses for LoadBalancer Services.
loadBalancer:
  enabled: false
  # Address pools, such as [{name: lan, addresses: [192.0.2.200-192.0.2.219]}]. The load balancer guide lists the other options.
  pools: []
  # Serve the Services with this loadBalancerClass, instead of those without one.
  class: ""
  # Let nodes with the label node.kubernetes.io/exclude-from-external-load-balancers answer ARP and NDP, too.
  announceIfExcluded: false
  # Let the pods of a Service with the annotation heddle.dev/egress: "true" use its address for outbound connections.
  egress: false
  # The number of controller replicas; one is active at a time.
  replicas: 1
  # Placement and resources of the controller. An empty value keeps the default from conf/kubernetes/components/load-balancer/deployment.yaml.
  nodeSelector: {}
  tolerations: []
  affinity: {}
  resources: {}

# Forward pods' connections with eBPF programs: auto, true or false. Requires Linux 5.11.
fastPath: auto

# Each daemon's HTTP server, for health checks and the status page. It has no authentication: with the address 0.0.0.0, anyone
# who can reach the node can read them.
http:
  address: 127.0.0.1
  port: 7948

# Prometheus metrics on a port of each node. The port serves nothing else and has no authentication.
metrics:
  enabled: false
  port: 7949
  # Create a PodMonitor, which requires the Prometheus Operator.
  podMonitor: false

# Additional heddle.toml settings, for example {vni: 2}.
# Traffic between nodes is encrypted unless both have private addresses. To trust others, list them, for example {trusted_networks: [203.0.113.0/24]}.
# An empty list encrypts all traffic, for example {trusted_networks: []}.
# Chained plugins go here too, for example {chained_plugins: [{type: heddle-tuning, txQLen: 2000}]}.
# Write TOML tables as maps, for example {bgp: {asn: 4200000001, peers: [{address: 192.0.2.1, asn: 64500}]}}.
config: {}

# Additional environment variables for the daemon, for example [{name: HEDDLE_LOG, value: debug}].
env: []

# Added to all objects, for example {example.org/team: network}.
commonLabels: {}
commonAnnotations: {}
# Added to the pods, for example {example.org/team: network}.
podLabels: {}
podAnnotations: {}

resources:
  requests: {cpu: 20m, memory: 32Mi}

nodeSelector:
  kubernetes.io/os: linux

tolerations:
  - operator: Exists

# Selects the nodes that run the daemon, for example {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: systemd, operator: DoesNotExist}]}]}}}.
affinity: {}

priorityClassName: system-node-critical
# Create the ResourceQuota that GKE requires for pods of this priority class.
priorityQuota: false

# The DaemonSet's update strategy, for example {type: OnDelete}.
updateStrategy:
  type: RollingUpdate
  rollingUpdate:
    maxUnavailable: 10%

# The admission policy restricts each daemon to its own Node, and keeps kubelets from changing Heddle's annotations.
# The protections to leave out, for example [admissionPolicy].
disabledProtections: []

# The pods' SELinux label. Bottlerocket needs a different type, for example {type: super_t}.
seLinuxOptions: {type: spc_t, level: s0}

# Allow the pods to be privileged, which SELinux requires on OpenShift.
openshift: false
