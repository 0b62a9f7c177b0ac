# MicroK8s, with its default network plugin disabled. It must be told to assign pod CIDRs: see docs/operate/kubernetes.md.
clusterCidrs: [10.1.0.0/16]
directories:
  plugins: /var/snap/microk8s/current/opt/cni/bin
  configuration: /var/snap/microk8s/current/args/cni-network
