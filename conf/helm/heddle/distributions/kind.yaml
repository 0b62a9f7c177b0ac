# kind with networking.disableDefaultCNI: true. It uses the usual directories, and kubeadm has the cluster CIDRs.
clusterCidrs: []
