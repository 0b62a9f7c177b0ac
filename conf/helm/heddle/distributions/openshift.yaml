# OpenShift, where Multus runs first and reads the cluster network's configuration from /run/multus. It assigns no pod CIDRs:
# see docs/operate/kubernetes.md.
clusterCidrs: [10.128.0.0/14]
directories:
  plugins: /var/lib/cni/bin
  configuration: /run/multus/cni/net.d
openshift: true
