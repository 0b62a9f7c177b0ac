# The defaults result in the same objects as conf/kubernetes/base. distributions/ contains values for other distributions.

# For `condition: heddle.enabled` in a chart that depends on this one.
enabled: true

# The image of the daemon and of the plugins, such as registry.example.org/heddle:TAG. Empty: the image of this chart's appVersion.
image: ""
imagePullPolicy: IfNotPresent
# Secrets in the namespace heddle, for example [{name: registry}].
imagePullSecrets: []

# The value of --cluster-cidr of kube-controller-manager, for example [10.244.0.0/16, "fd00:10:244::/56"].
# The daemon discovers ranges that are missing. config.encryption=required needs them in advance: an empty list then means 10.244.0.0/16.
clusterCidrs: []

# Directories of the container runtime on the nodes.
directories:
  plugins: /opt/cni/bin
  configuration: /etc/cni/net.d

# Enforce NetworkPolicies.
networkPolicy: true
# The addresses of the resolvers whose answers count for domainNames. Empty: the cluster's DNS Service and NodeLocal DNSCache.
trustedResolvers: []

# `heddle flows` always shows refused connections.
flows:
  # Also record allowed ones, and keep both across restarts. Each node then watches all pods of the cluster.
  history: false
  # The nflog group by which the kernel reports connections. No other program on the nodes may use it.
  logGroup: 4839

# Implement Services in place of kube-proxy.
services:
  enabled: false
  # The ranges in which externalIPs are served, such as [192.0.2.0/24]. They may contain addresses of nodes. [] allows none, and null all
  # except those of nodes.
  externalIPRanges: null
  # NodePorts are served at each node's addresses in these ranges, such as [0.0.0.0/0, "::/0"]. [] means the addresses of its Node.
  nodePortAddresses: []
  # The table [conntrack] of heddle.toml, such as {min: 262144}.
  conntrack: {}

# The URLs of the API servers, for example ["https://192.0.2.10:6443", "https://192.0.2.11:6443"].
# A node without kube-proxy needs them, because it cannot reach their ClusterIP before the daemon works.
apiServers: []

# Addresses for Services of the type LoadBalancer.
loadBalancer:
  enabled: false
  # Such as [{name: lan, addresses: [192.0.2.200-192.0.2.219]}]. The guide has the other keys.
  pools: []
  # Serve the Services with this loadBalancerClass, instead of those without one.
  class: ""
  # Let nodes with the label node.kubernetes.io/exclude-from-external-load-balancers answer ARP and NDP, too.
  announceIfExcluded: false
  # Let the pods of a Service with the annotation heddle.dev/egress: "true" connect to the outside from its address.
  egress: false
  # The number of controllers, of which one is active.
  replicas: 1
  # Placement and resources of the controller. An empty value keeps that of conf/kubernetes/components/load-balancer/deployment.yaml.
  nodeSelector: {}
  tolerations: []
  affinity: {}
  resources: {}

# Forward established connections by eBPF programs: auto, true or false. Requires Linux 5.11.
fastPath: auto

# The HTTP server of each daemon, for health checks and the status page. It has no authentication: the address 0.0.0.0 lets everyone
# who can reach the node read them.
http:
  address: 127.0.0.1
  port: 7948

# Metrics for Prometheus at a port of each node, which serves nothing else and has no authentication.
metrics:
  enabled: false
  port: 7949
  # Create a PodMonitor, which requires the Prometheus Operator.
  podMonitor: false

# More keys of heddle.toml, for example {vni: 2}.
# They include further plugins, for example {chained_plugins: [{type: heddle-tuning, txQLen: 2000}]}.
# Tables are maps, for example {bgp: {asn: 4200000001, peers: [{address: 192.0.2.1, asn: 64500}]}}.
config: {}

# More environment variables of the daemon, for example [{name: HEDDLE_LOG, value: debug}].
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

# The nodes that get a daemon, for example {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: systemd, operator: DoesNotExist}]}]}}}.
affinity: {}

priorityClassName: system-node-critical
# Create the ResourceQuota without which GKE admits no pod of that class.
priorityQuota: false

# How a change replaces the daemons, for example {type: OnDelete}.
updateStrategy:
  type: RollingUpdate
  rollingUpdate:
    maxUnavailable: 10%

# Restrict each daemon to its own Node: conf/kubernetes/admission-policy.yaml.
admissionPolicy: false

# The label of the pods on nodes with SELinux. Bottlerocket has another type, for example {type: super_t}.
seLinuxOptions: {type: spc_t, level: s0}

# Allow the pods to be privileged, which SELinux requires on OpenShift.
openshift: false
